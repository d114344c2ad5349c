// An Express application with sessions in memory, so only the replica of the login knows the user.
import express from 'express';
import session from 'express-session';
import { append } from './journal.js';

const app = express();
app.use(express.json());
app.use(session({ secret: 'test', resave: false, saveUninitialized: false }));
app.post('/login', (req, res) => {
  req.session.loggedIn = true;
  res.sendStatus(204);
});
app.post('/edits', (req, res) => {
  if (!req.session.loggedIn) {
    res.sendStatus(401);
    return;
  }
  const receipt = append(req.sessionID, req.body.edit);
  res.json(receipt);
});
app.listen(process.env.PORT, '127.0.0.1');
