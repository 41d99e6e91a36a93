// The verdict in words, the map, what happened, and all links with the worst first.
import {
  behind,
  bytes,
  Events,
  html,
  LinkName,
  Mark,
  mbit,
  plural,
  span,
  stateText,
  tone,
} from "../files/kit.js";
import { LinkTable, sum } from "../files/linktable.js";
import { missingOrigins, RegionMap } from "../files/map.js";

export const title = "Overview";
export const order = 10;

const EVENTS_SHOWN = 6;
const EQUAL_MS = 3000; // regions that were equal a moment ago need no such note

/** A link that is down explains its topics' trouble, so it goes first. */
const isMirrorWorst = (links, mirrors) => mirrors.worst && links[0]?.state !== "down";

function verdict({ links, contradictions, mirrors, routes }) {
  if (contradictions) return ["down", "Two regions contradict each other"];
  if (isMirrorWorst(links, mirrors)) {
    const some = `${mirrors.troubled} of ${plural(mirrors.topics, "mirror topic")}`;
    const state = mirrors.worst.state === "up" ? "warning" : mirrors.worst.state;
    return [state, `${some} ${mirrors.troubled === 1 ? "needs" : "need"} attention`];
  }
  for (const state of ["down", "catching up"]) {
    const number = links.filter((link) => link.state === state).length;
    const words = `${number} of ${plural(links.length, "link")} ${number === 1 ? "is" : "are"}`;
    if (number) return [state, `${words} ${state}`];
  }
  const [missing] = missingOrigins({ routes });
  if (missing) return ["down", `Changes of ${missing.origin} do not reach ${missing.to}`];
  return ["up", links.length ? `All ${links.length} links are up` : "This region has no links yet"];
}

function Sentence({ overview: { links, contradictions, mirrors, routes, now_ms: nowMs } }) {
  const [worst] = links;
  if (contradictions)
    return html`They saw the same writes and hold different state. Keep the logs of both nodes, then
      restart one: it reads its state anew.`;
  if (isMirrorWorst(links, mirrors)) {
    const { topic, from, to, state, reason } = mirrors.worst;
    return html`<a href="#/topics">${topic}</a> from ${from} to ${to} is ${state}. ${reason}`;
  }
  if (!worst)
    return html`Name other regions under <code>peers</code> in the configuration, and they appear here.`;
  const [missing] = missingOrigins({ routes });
  if (worst.state === "up" && missing) return `${missing.reason}.`;
  const forwardedS = (routes ?? []).filter((route) => !route.is_peer).map((route) => route.staleness_s);
  if (worst.state === "up")
    return `Every region has what the others wrote until ${span(Math.max(mirrors.lag_s, ...forwardedS, ...links.map(behind)))} ago.`;
  const ends = html`<${LinkName} link=${worst} />`;
  const records = plural(worst.behind_records, "record");
  if (worst.state === "catching up" && worst.reason)
    return html`${ends}: ${worst.reason}, and shows what is ${span(behind(worst))} old.`;
  if (worst.state !== "down")
    return html`${ends}: ${records} behind, the oldest ${span(behind(worst))}.`;
  return html`${ends}: ${stateText(worst, nowMs).toLowerCase()}, ${records} behind. Nothing is lost: they
    wait in ${worst.from}’s Kafka.`;
}

/** Name origins as long as few are lacking; else say how much each region lacks in all. */
function byRegion(missing) {
  if (missing.length < 3) return missing;
  const sums = new Map();
  for (const { region, records } of missing) sums.set(region, (sums.get(region) ?? 0) + records);
  return [...sums].map(([region, records]) => ({ region, records }));
}

const Lacking = ({ one: { region, records, origin } }) => html`
  <span class="whole">${region}</span> lacks ${plural(records, "record")}
  ${origin && html` from <span class="whole">${origin}</span>`}`;

/** Whether all regions hold the same, but for what is on its way. */
function agreement({ links, lacking, contradictions, routes }) {
  if (contradictions) return html`<b class="bad">No, they contradict each other.</b>`;
  const late = links.filter((link) => link.state === "down" || link.state === "catching up");
  const [cutOff] = missingOrigins({ routes });
  if (cutOff) return html`<b>No.</b> ${cutOff.to} does not receive what ${cutOff.origin} writes.`;
  if (!late.length) return html`<b>Yes</b>, but for what is on its way.`;
  const isLate = (one) => late.some((link) => link.to === one.region && link.from === one.origin);
  const missing = byRegion(lacking.filter(isLate));
  if (!missing.length)
    return html`<b>Not yet.</b> ${late[0].to} is still reading what ${late[0].from} wrote.`;
  return html`<b>No.</b> ${missing.map((one, i) => html`${i ? ", " : ""}<${Lacking} one=${one} />`)}.`;
}

function SameState({ overview }) {
  const agoMs = overview.equal_ms ? overview.now_ms - overview.equal_ms : 0;
  return html`<section>
    <h2>Do all regions hold the same state?</h2>
    <p class="verdict">${agreement(overview)}</p>
    <p class="note">
      ${agoMs > EQUAL_MS && `They were last equal ${span(agoMs / 1000)} ago. `}
      ${!overview.contradictions && "No region contradicts another."}
    </p>
  </section>`;
}

function MirrorTopics({ mirrors: { topics, troubled, lag_records: records, lag_s: seconds } }) {
  const age = seconds ? `, the oldest ${span(seconds)}` : "";
  return html`<section>
    <h2>Are mirror topics up to date?</h2>
    <p class="verdict">
      <b>${troubled ? "No." : "Yes."}</b>${" "}
      <a href="#/topics">${topics - troubled} of ${plural(topics, "topic")}</a> up without a warning.
    </p>
    <p class="note">Lag: ${records == null ? "unknown" : plural(records, "record") + age}.</p>
  </section>`;
}

export default function Overview({ overview }) {
  const { links, events } = overview;
  const [state, words] = verdict(overview);
  const [raw, sent] = [sum(links, "raw_bytes"), sum(links, "sent_bytes")];
  return html`
    <div class="top ruled">
      <div>
        <h1>
          ${state !== "up" && html`<span class=${tone(state)}><${Mark} state=${state} /></span>`}
          ${words}
        </h1>
        <p class="verdict"><${Sentence} overview=${overview} /></p>
      </div>
      ${
        links.length > 0 &&
        html`<div class="figures">
          <p class="note"><b>${mbit(sum(links, "sent_bytes_s"))} Mbit/s</b> over all links, now</p>
          <p class="note">
            <b>${bytes(Math.max(0, raw - sent))} saved</b> of ${bytes(raw)} of records, 15 min
          </p>
        </div>`
      }
    </div>
    <div class="columns">
      <div>
        <${RegionMap} overview=${overview} />
        <p class="note">
          Number on a line: how far the region at its arrow is behind. Thicker line: more bytes.
          Point at a route to trace it.
        </p>
      </div>
      <aside>
        ${overview.mirrors.topics > 0 && html`<${MirrorTopics} mirrors=${overview.mirrors} />`}
        <${SameState} overview=${overview} />
        <section>
          <h2>What happened</h2>
          <${Events} events=${events.slice(0, EVENTS_SHOWN)} />
          ${events.length > EVENTS_SHOWN && html`<a href="#/events">All events</a>`}
        </section>
      </aside>
    </div>
    ${links.length > 0 && html`<${LinkTable} overview=${overview} />`}`;
}
