// Formatting of numbers and times.

/** Formats a duration: "7.2 s", "42 s", "3 m 20 s", "2 h 5 m", "3 d 4 h". */
export function duration(ms) {
  // From 9950 ms on, this would round to "10.0 s".
  if (ms < 9950) return `${(Math.max(ms, 0) / 1000).toFixed(1)} s`;
  const seconds = Math.round(ms / 1000);
  if (seconds < 60) return `${seconds} s`;

  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  const days = Math.floor(hours / 24);
  if (days > 0) return twoUnits(days, 'd', hours % 24, 'h');
  if (hours > 0) return twoUnits(hours, 'h', minutes % 60, 'm');
  return twoUnits(minutes, 'm', seconds % 60, 's');
}

function twoUnits(large, largeUnit, small, smallUnit) {
  return small > 0 ? `${large} ${largeUnit} ${small} ${smallUnit}` : `${large} ${largeUnit}`;
}

/** Like duration, but in milliseconds below one second: "12 ms". */
export function span(ms) {
  return ms < 1000 ? `${Math.max(Math.round(ms), 0)} ms` : duration(ms);
}

/** A whole number: "1,234,567". */
export function count(n) {
  return n.toLocaleString('en-US');
}

/** "1 lease", "2 leases". */
export function counted(n, one, many = `${one}s`) {
  return `${count(n)} ${n === 1 ? one : many}`;
}

/** Formats a wall-clock time in the local time zone, with the date unless it is today. */
export function timeOfDay(wallTime) {
  const time = new Date(wallTime);
  if (wallTime === '' || Number.isNaN(time.getTime())) return '';
  const two = (n) => String(n).padStart(2, '0');
  const clock = `${two(time.getHours())}:${two(time.getMinutes())}:${two(time.getSeconds())}`;
  if (time.toDateString() === new Date().toDateString()) return clock;
  return `${time.getFullYear()}-${two(time.getMonth() + 1)}-${two(time.getDate())} ${clock}`;
}

/** Matches right-to-left scripts, and the characters that control the direction of text. */
const BIDI =
  /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}\p{Bidi_Control}]/u;

export const hasDirection = (text) => BIDI.test(text);

/** Matches a character that shows as nothing or as a space, or that changes how others show. */
const INVISIBLE = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]/u;

/** Matches what spelled() must look at. An emoji comes first, because it can have invisible parts. */
const SPECIAL = new RegExp(String.raw`(\p{RGI_Emoji})|["\\]|${INVISIBLE.source}`, 'gv');

function escaped(character) {
  if (character === '"' || character === '\\') return `\\${character}`;
  const hex = character.codePointAt(0).toString(16);
  return hex.length > 4 ? `\\U${hex.padStart(8, '0')}` : `\\u${hex.padStart(4, '0')}`;
}

/**
 * Returns how a key, an owner or any other text of a client is shown. Every such text goes through
 * this function, into an element that preserves spaces. A name that could pass for another is
 * quoted and escaped, as in the CLI.
 */
export function spelled(name) {
  const hasUnclearEnds = /^[ "]| $/.test(name);
  if (!hasUnclearEnds && !INVISIBLE.test(name)) return name;
  const text = name.replace(SPECIAL, (match, emoji) => emoji ?? escaped(match));
  return hasUnclearEnds || /\\u/i.test(text) ? `"${text}"` : name;
}

/** Reverses spelled. Text that is not in quotes is returned unchanged. */
export function unspelled(text) {
  if (!/^".*"$/s.test(text)) return text;
  return text
    .slice(1, -1)
    .replace(
      /\\(?:(["\\])|u([\da-f]{4})|U(00(?:0[\da-f]|10)[\da-f]{4}))/g,
      (_, plain, short, long) => plain ?? String.fromCodePoint(parseInt(short ?? long, 16)),
    );
}

/** Like spelled, for use in a sentence, whose other words the name must not reorder. */
export function isolated(name) {
  const text = spelled(name);
  return hasDirection(text) ? `\u2068${text}\u2069` : text;
}

/** Replaces control characters, such as a line break, with their symbols. */
export const oneLine = (text) =>
  text.replace(/[\0-\x1f]/g, (c) => String.fromCharCode(0x2400 + c.charCodeAt(0)));

export const attributesText = (attributes, format = isolated) =>
  Object.entries(attributes)
    .map(([name, value]) => `${format(name)}=${format(value)}`)
    .join('  ');
