// What pages are made of: live data, states, units, tables. A page imports from here only.
import { useEffect, useMemo, useRef, useState } from "../vendor/htm/standalone.module.js";
import { parseJson } from "./json.js";
import { html, shellWord, visible } from "./markup.js";

export { html, useEffect, useMemo, useRef, useState, visible };
export { Chart } from "./chart.js";

// ---- talking to the node ----

// A proxy's path prefix, or nothing. Two leading slashes would name another host.
const PREFIX = new URL("../..", import.meta.url).pathname.replace(/^\/+/, "/").slice(0, -1);

/** The node's address as the browser sees it. */
export const NODE_URL = location.origin + PREFIX;

export const access = { onDenied: () => {} }; // the frame shows the login

const PATH_HEADER = "Dwcp-Path"; // the node refuses a path that a proxy has changed
const END_MARKER = "Dwcp-End-Marker"; // behind a proxy, only that line shows that a list is whole

/** An answer of JSON lines as a list; its last line may be an error. */
async function linesOf(response) {
  try {
    const lines = (await response.text()).split("\n").filter(Boolean).map(parseJson);
    const error = lines.at(-1)?.error?.message ?? "";
    if (!error && response.headers.has(END_MARKER) && !lines.pop()?.end) throw new Error("cut off");
    return { status: response.status, data: error ? null : lines, error };
  } catch (error) {
    return { status: 0, data: null, error: "The node has stopped answering." };
  }
}

async function ask(method, path, body, signal) {
  const options = { method, signal, headers: { [END_MARKER]: "true" } };
  if (body !== undefined) options.body = JSON.stringify(body);
  const [route] = path.split("?");
  if (/(\/|%2F)(\/|%2F|\.)/.test(route)) options.headers[PATH_HEADER] = route;
  let response;
  try {
    response = await fetch(PREFIX + path, options);
  } catch (error) {
    return { status: 0, data: null, error: "The node does not answer." };
  }
  if (response.headers.get("Content-Type") === "application/x-ndjson") return linesOf(response);
  const data = await response.text().then(parseJson).catch(() => null);
  if (response.status === 401 || data?.error?.reason === "Forbidden") {
    access.onDenied(response.status === 401 || method === "GET" ? "read" : "write");
  }
  const error = response.ok ? "" : (data?.error?.message ?? `The node answers ${response.status}.`);
  return { status: response.status, data: response.ok ? data : null, error };
}

/** Ask once: {status, data, error}; status 0 when nobody answers. */
export const get = (path, signal) => ask("GET", path, undefined, signal);

/** Change something; asks for the right to write where it is missing. */
export const post = (path, body) => ask("POST", path, body);

/** Ask every second while the page is seen. The last answer stays when the node is silent. */
export function useLive(path, everyMs = 1000) {
  const [answer, setAnswer] = useState({ status: 0, data: null, error: "", atMs: 0 });
  useEffect(() => {
    if (!path) return undefined;
    const control = new AbortController();
    let timer = 0;
    let isMissing = false;
    async function look() {
      clearTimeout(timer);
      if (!document.hidden) {
        const found = await get(path, control.signal);
        if (control.signal.aborted) return;
        isMissing = found.status === 404;
        setAnswer((last) =>
          found.status ? { ...found, atMs: Date.now() } : { ...last, error: found.error },
        );
      }
      clearTimeout(timer);
      timer = setTimeout(look, everyMs * (isMissing ? 15 : 1)); // 404: perhaps it comes later
    }
    look();
    document.addEventListener("visibilitychange", look);
    return () => {
      control.abort();
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", look);
    };
  }, [path, everyMs]);
  return answer;
}

// ---- units ----

const grouped = new Intl.NumberFormat("en-US");

export const count = (value) => (value == null ? "–" : grouped.format(Math.round(value)));

/** "1 link", "2 links". */
export const plural = (value, one, many = `${one}s`) =>
  `${count(value)} ${value === 1 ? one : many}`;

export function bytes(value) {
  if (value == null) return "–";
  const units = ["B", "kB", "MB", "GB", "TB"];
  let place = 0;
  while (value >= 999.5 && place < units.length - 1) {
    value /= 1000;
    place += 1;
  }
  return `${value >= 100 || place === 0 ? Math.round(value) : value.toFixed(1)} ${units[place]}`;
}

export function mbit(bytesPerS) {
  if (bytesPerS == null) return "–";
  const value = (bytesPerS * 8) / 1e6;
  if (value === 0) return "0";
  if (value < 0.005) return "< 0.01";
  return value < 0.995 ? value.toFixed(2) : value.toFixed(1);
}

/** A time span: 0.3 s, 40 s, 1 h 27 min. */
export function span(seconds) {
  if (seconds == null) return "–";
  if (seconds < 0.05) return "< 0.1 s";
  if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
  if (seconds < 120) return `${Math.round(seconds)} s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 60) return `${minutes} min ${Math.floor(seconds % 60)} s`;
  if (minutes < 48 * 60) return `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
  return `${Math.floor(minutes / 1440)} days`;
}

export const share = (part, whole) => (whole ? `${Math.round((100 * part) / whole)} %` : "–");

/** An idle link carries only its own headers: it saves nothing, rather than less than nothing. */
export const savedShare = (raw, sent) => share(Math.max(0, raw - sent), raw);

/** Time of day, UTC. */
export const clock = (ms) => new Date(ms).toISOString().slice(11, 19);

const day = (ms) => new Date(ms).toISOString().slice(0, 10);

// ---- states ----

const SHAPES = {
  down: html`<path d="M7 1 13.5 13H.5z" />`,
  "catching up": html`
    <circle cx="7" cy="7" r="5.2" fill="none" stroke="currentColor" stroke-width="1.6" />
    <path d="M7 1.8a5.2 5.2 0 0 0 0 10.4z" />`,
  paused: html`<path d="M3.5 2.5h2.4v9H3.5zM8.1 2.5h2.4v9H8.1z" />`,
  stopped: html`<path d="M3 3h8v8H3z" />`,
};
const LEVELS = { alarm: "down", warning: "catching up" };

/** A mark that tells a state without colour: for state or level. */
export function Mark({ state }) {
  const shape = SHAPES[LEVELS[state] ?? state] ?? html`<circle cx="7" cy="7" r="3" />`;
  return html`<svg class="mark" viewBox="0 0 14 14" aria-hidden="true">${shape}</svg>`;
}

/** Class that colours trouble; healthy is grey. */
export const tone = (state) =>
  ({
    down: "bad",
    alarm: "bad",
    stopped: "bad",
    "catching up": "warn",
    starting: "warn",
    waiting: "warn",
    warning: "warn",
  })[state] ?? "calm";

export const linkHref = (link) =>
  `#/links/${encodeURIComponent(link.from)}/${encodeURIComponent(link.to)}`;

export const LinkName = ({ link }) =>
  html`<a href=${linkHref(link)}>${link.from} <span class="arrow">→</span> ${link.to}</a>`;

/** How old what the far end shows is, in seconds; as long as all is well, it measures that itself. */
export function behind({ state, behind_s: behindS, delay_ms: delayMs }) {
  if (state === "down" || delayMs == null) return behindS;
  return state === "up" ? delayMs / 1000 : Math.max(behindS, delayMs / 1000);
}

/** A link's state in words, as of a time. */
export function stateText(link, nowMs) {
  const forS = (nowMs - link.since_ms) / 1000;
  if (link.state === "down") return `Down for ${span(forS)}`;
  if (link.state === "catching up")
    return link.done_s == null ? "Catching up" : `Catching up, done in ${span(link.done_s)}`;
  return link.state === "up" ? "Up" : "Connecting";
}

// ---- pieces ----

// A backtick inside a word, or inside a command's shell quotes, belongs to a user's name.
const CODE_SPAN = /(?<![^\s(])`((?:'[^']*'|"[^"]*"|[^`'"])+)`(?!\w)/;

/** A node's message, with its `commands` set as code. */
export const prose = (text) =>
  text && visible(text).split(CODE_SPAN).map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

export const Empty = ({ title, children }) =>
  html`<div class="empty"><h2>${title}</h2><p>${children}</p></div>`;

/** Names and values, one pair a line. */
export const Facts = ({ rows }) => html`<dl class="facts">
  ${rows.map(([name, value]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd></div>`)}
</dl>`;

/** One of a few; choices: pairs of value and label. */
export const Switch = ({ label, choices, value, onChoose }) => html`
  <div class="switch" role="group" aria-label=${label}>
    ${choices.map(
      ([one, text]) => html`
        <button key=${one} aria-pressed=${one === value} onClick=${() => onChoose(one)}>
          ${text}
        </button>`,
    )}
  </div>`;

/** A list that comes in pages: the live answer for the page shown, and `turn` for `Pages`. */
export function usePages(path, query, everyMs) {
  const [tokens, setTokens] = useState([]);
  const question = `${path}?${new URLSearchParams(query)}`;
  useEffect(() => setTokens([]), [question]);
  const answer = useLive(`${question}${tokens.length ? `&page=${tokens.at(-1)}` : ""}`, everyMs);
  return { ...answer, tokens, turn: setTokens };
}

/** The buttons below a list that comes in pages. */
export const Pages = ({ list: { tokens, turn, data } }) => html`<p class="buttons pages">
  <button disabled=${!tokens.length} onClick=${() => turn(tokens.slice(0, -1))}>Back</button>
  <button disabled=${!data.next} onClick=${() => turn([...tokens, data.next])}>More</button>
</p>`;

function EventLine({ event, number }) {
  const link = event.target && { from: event.origin, to: event.target };
  const place = link
    ? html`<a href="${linkHref(link)}/${event.at_ms}">${link.from} → ${link.to}</a>`
    : `${event.region}:`;
  return html`<li class=${tone(event.level)}>
    <time>${day(event.at_ms) !== day(Date.now()) && `${day(event.at_ms)} `}${clock(event.at_ms)}</time>
    <div>
      <b>
        ${number ? html`<i class="ball">${number}</i>` : html`<${Mark} state=${event.level} />${place}`}
        ${" "}${event.title}.
      </b>${" "}${prose(event.text)}
    </div>
  </li>`;
}

/** Events, newest first, each with a link to the chart it is about; numbered as in that chart. */
export const Events = ({ events, isNumbered = false }) => html`<ol class="events">
  ${events.map((event, i) => {
    const key = `${event.at_ms} ${event.title} ${event.origin} ${event.target} ${event.region}`;
    return html`<${EventLine} key=${key} event=${event} number=${isNumbered && events.length - i} />`;
  })}
</ol>`;

/** A button that says what came of it. */
export function Action({ label, run, kind = "", disabled = false }) {
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState("");
  async function press() {
    setBusy(true);
    const answer = await run();
    setBusy(false);
    setError(answer?.error ?? "");
  }
  return html`<span class="action">
    <button type="button" class=${kind} disabled=${disabled || isBusy} onClick=${press}>${label}</button>
    ${error && html`<span role="alert" class="bad">${prose(error)}</span>`}
  </span>`;
}

/** A button for what is hard to undo: it first shows its children, and a second button `yes`. */
export function Confirm({ label, yes, no = "Cancel", run, kind = "", children }) {
  const [isAsking, setAsking] = useState(false);
  if (!isAsking) return html`<button type="button" class=${kind} onClick=${() => setAsking(true)}>${label}</button>`;
  const confirm = async () => {
    const answer = await run();
    if (!answer?.error) setAsking(false);
    return answer;
  };
  return html`<span class="buttons confirm">
    <span>${children}</span>
    <${Action} kind="danger" label=${yes} run=${confirm} />
    <button type="button" onClick=${() => setAsking(false)}>${no}</button>
  </span>`;
}

/** A `dwcp` command to copy. `name` is the user's text, and must not be read as an option. */
export function Command({ words, name }) {
  const all = ["dwcp", ...words, ...(name.startsWith("-") ? ["--"] : []), name];
  return html`<pre>${all.map((word, index) => html`${index ? " " : ""}<span>${shellWord(word)}</span>`)}</pre>`;
}
