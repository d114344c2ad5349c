// An Express application that takes the tenant from the path, and stores each edit.
import express from 'express';
import { append } from './journal.js';

const app = express();
app.use(express.json());
app.post('/tenants/:tenant/edits', (req, res) => {
  const receipt = append(req.params.tenant, req.body.edit);
  res.json(receipt);
});
app.listen(process.env.PORT, '127.0.0.1');
