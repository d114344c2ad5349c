// A client of servers/chat.js. main.js describes what a client must provide.
import assert from 'node:assert/strict';
import OpenAI from 'openai';

export function streaming(url, key) {
  const client = new OpenAI({
    baseURL: new URL('/v1', url).href,
    apiKey: 'unused',
    defaultHeaders: { 'X-Conversation': key },
    maxRetries: 0, // A retry would hide a failure.
  });
  return {
    async send(edit) {
      const stream = await client.chat.completions.create({
        model: 'journal',
        messages: [{ role: 'user', content: edit }],
        stream: true,
      });
      let answer = '';
      let finishReason;
      for await (const { choices } of stream) {
        answer += choices[0].delta.content ?? '';
        finishReason = choices[0].finish_reason;
      }
      assert.equal(finishReason, 'stop');
      return JSON.parse(answer);
    },
  };
}
