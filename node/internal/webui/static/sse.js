// A parser of server-sent events.

/** Yields the events of a stream as {type, id, data}. */
export async function* eventsOf(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  let event = { type: 'message', id: undefined, data: '' };
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split('\n');
    rest = lines.pop(); // an incomplete line
    for (const line of lines) {
      // A line is "FIELD: TEXT", and an empty one ends the event.
      const [, field, text] = /^([^:]*):? ?(.*)$/s.exec(line);
      if (field === 'data') {
        event.data += text;
      } else if (field === 'event') {
        event.type = text;
      } else if (field === 'id') {
        event.id = text;
      } else if (line === '') {
        if (event.data !== '') yield event;
        event = { type: 'message', id: undefined, data: '' };
      }
    }
  }
}
