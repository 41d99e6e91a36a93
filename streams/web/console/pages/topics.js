// Copied topics by link: trouble open, healthy ones folded; pause and resume.
import {
  Action,
  count,
  Empty,
  html,
  LinkName,
  Mark,
  plural,
  post,
  span,
  tone,
  useLive,
  useState,
} from "../files/kit.js";

export const title = "Topics";
export const order = 30;
export const badge = (overview) => overview.mirrors.troubled;

const isCalm = (topic) => topic.state === "up" && !topic.reason;
const orUnknown = (value, format) => (value == null ? "unknown" : format(value));
const WORDS = {
  down: "Down",
  stopped: "Stopped",
  waiting: "Waiting",
  "catching up": "Catching up",
  starting: "Starting",
  paused: "Paused",
  up: "Up to date",
};

/** How many topics are in which state, in words. */
function summary(topics) {
  const parts = Object.keys(WORDS).map((state) => {
    const number = topics.filter((topic) => topic.state === state).length;
    const words = state === "up" ? "up to date" : state;
    return number && `${number} ${number === 1 ? "is" : "are"} ${words}`;
  });
  return parts.filter(Boolean).join(", ");
}

function Row({ topic, overview }) {
  const isPaused = topic.state === "paused";
  const change = () =>
    post(`/mirror/${isPaused ? "resume" : "pause"}`, { topic: topic.topic, from: topic.from });
  // The rules of a copy belong to the region that it is in.
  const elsewhere = overview.regions.find((one) => one.region === topic.to)?.url;
  return html`<tr>
    <td><b>${topic.topic}</b><span class="note less">${topic.target}</span></td>
    <td class="below">
      <span class="state ${tone(topic.state)}">
        <${Mark} state=${topic.state} /> ${WORDS[topic.state] ?? topic.state}
      </span>${" "}
      <span class="note">${[...new Set([topic.reason, ...(topic.warnings ?? [])])].join(" ")}</span>
    </td>
    <td class="number less">${orUnknown(topic.lag_records, count)}</td>
    <td class="number">${orUnknown(topic.lag_s, span)}<span class="phone"> behind</span></td>
    <td class="number less">${count(topic.records)}</td>
    <td class="number below">
      ${
        elsewhere
          ? html`<a href="${elsewhere}/#/topics">in ${topic.to}</a>`
          : html`<${Action} kind="plain" label=${isPaused ? "Resume" : "Pause"} run=${change} />`
      }
    </td>
  </tr>`;
}

const Rows = ({ topics, overview }) => html`<table class="list">
  <thead><tr>
    <th>Topic</th><th>State</th><th class="number">Records behind</th><th class="number">Behind</th>
    <th class="number">Records copied</th><th></th>
  </tr></thead>
  <tbody>
    ${topics.map(
      (topic) => html`<${Row} key=${topic.topic} topic=${topic} overview=${overview} />`,
    )}
  </tbody>
</table>`;

function Group({ topics, overview }) {
  const [{ from, to }] = topics;
  const calm = topics.filter(isCalm);
  const trouble = topics.filter((topic) => !isCalm(topic));
  const behindS = Math.max(...calm.map((topic) => topic.lag_s));
  return html`<section class="group">
    <h2><${LinkName} link=${{ from, to }} /></h2>
    ${trouble.length > 0 && html`<${Rows} topics=${trouble} overview=${overview} />`}
    ${
      calm.length > 0 &&
      html`<details open=${!trouble.length}>
        <summary class="note">
          ${plural(calm.length, "topic")} up to date, at most ${span(behindS)} behind
        </summary>
        <${Rows} topics=${calm} overview=${overview} />
      </details>`
    }
  </section>`;
}

/** Both ends tell of a copy; the region that it is in knows best. */
function joined(answers) {
  const found = new Map();
  for (const [region, answer] of answers) {
    for (const topic of answer?.topics ?? []) {
      const name = `${topic.from}>${topic.to}/${topic.topic}`;
      if (topic.to === region || !found.has(name)) found.set(name, topic);
    }
  }
  return [...found.values()];
}

export default function Topics({ overview }) {
  const { data, status, error } = useLive("/mirror");
  const { data: others } = useLive(data && "/answers/mirror");
  const [search, setSearch] = useState("");
  const about = html`The state of entities travels on every <a href="#/links">link</a> without being
    named here. To copy any other topic: <code>dwcp mirror add TOPIC --from REGION --to REGION</code>.`;
  if (status === 404) return html`<${Empty} title="No topics are copied here">${about}<//>`;
  if (!data) return html`<p class="note">${error || "Asking the nodes …"}</p>`;
  const topics = joined([[overview.region, data], ...Object.entries(others?.answers ?? {})]);
  if (!topics.length) return html`<${Empty} title="No topics are copied yet">${about}<//>`;
  const groups = new Map();
  for (const topic of topics.filter((one) => one.topic.includes(search))) {
    const name = `${topic.from}>${topic.to}`;
    groups.set(name, [...(groups.get(name) ?? []), topic]);
  }
  return html`
    <div class="top">
      <div>
        <h1>Topics</h1>
        <p class="verdict">Of ${plural(topics.length, "copied topic")}, ${summary(topics)}.</p>
      </div>
      <input type="search" aria-label="Find a topic" placeholder="Find a topic" value=${search}
        onInput=${(event) => setSearch(event.target.value)} />
    </div>
    ${[...groups].map(
      ([name, some]) => html`<${Group} key=${name} topics=${some} overview=${overview} />`,
    )}`;
}
