// Templates in which users' text can neither hide characters nor reverse its neighbours.
import { html as rawHtml } from "../vendor/htm/standalone.module.js";
import { LongInteger } from "./json.js";

// As in the commands: C0 and C1 controls, line separators and bidirectional overrides.
const UNSAFE = /[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]/g;
const NAMED = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const OPEN_TAG = /<(?:"[^"]*"|[^<>"])*(?:"[^"]*)?$/;
const textPlaces = new WeakMap(); // by template: which of its values are text, not attributes

const escaped = (code) => (code < 256 ? "\\x" : "\\u") + code.toString(16).padStart(2, "0");

/** Spell out the control characters of a text, or of the texts in a list. */
export function visible(value) {
  if (Array.isArray(value)) return value.map(visible);
  if (value instanceof LongInteger) return String(value);
  if (typeof value !== "string") return value;
  return value.replace(UNSAFE, (character) => NAMED[character] ?? escaped(character.charCodeAt(0)));
}

/** Attributes and properties keep the true names, since links and requests are made of them. */
export function html(parts, ...values) {
  if (!textPlaces.has(parts))
    textPlaces.set(parts, values.map((_, index) => !OPEN_TAG.test(parts.slice(0, index + 1).join(""))));
  const isText = textPlaces.get(parts);
  return rawHtml(parts, ...values.map((value, index) => (isText[index] ? visible(value) : value)));
}

/** Quote text so that a shell passes it on as one word. */
export function shellWord(text) {
  if (/^[\w@%+:,./-]+$/.test(text)) return text;
  if (visible(text) === text) return `'${text.replaceAll("'", "'\\''")}'`;
  const asBytes = (character) => Array.from(new TextEncoder().encode(character), escaped).join("");
  return `$'${text.replace(/['\\]/g, asBytes).replace(UNSAFE, asBytes)}'`;
}
