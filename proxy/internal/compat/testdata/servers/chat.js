// The OpenAI SDK is only a client, so this server stands in for a model. It streams the receipt.
import { setTimeout } from 'node:timers/promises';
import express from 'express';
import { append } from './journal.js';

// An answer takes more than a second, so the proxy treats it as a long request.
const TOKEN_INTERVAL_MS = 200;

function event(delta, finishReason) {
  const choices = [{ index: 0, delta, finish_reason: finishReason }];
  return `data: ${JSON.stringify({ object: 'chat.completion.chunk', choices })}\n\n`;
}

const app = express();
app.use(express.json());
app.post('/v1/chat/completions', async (req, res) => {
  const receipt = append(req.get('X-Conversation'), req.body.messages[0].content);
  const tokens = JSON.stringify(receipt).match(/.{1,5}/g); // five characters each

  res.type('text/event-stream');
  for (const content of tokens) {
    res.write(event({ content }, null));
    await setTimeout(TOKEN_INTERVAL_MS);
  }
  res.write(event({}, 'stop'));
  res.end('data: [DONE]\n\n');
});
app.listen(process.env.PORT, '127.0.0.1');
