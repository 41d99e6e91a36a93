// Records that could not be handled: why, what they hold, and once more. #/deadletters/<region>
import {
  Action,
  bytes,
  clock,
  Empty,
  Facts,
  get,
  html,
  Mark,
  Pages,
  post,
  Switch,
  useEffect,
  usePages,
  useState,
} from "../files/kit.js";

export const title = "Dead letters";
export const order = 50;
export const module = "state";
export const badge = (overview) => regionOf(overview, overview.region)?.deadletters;

const regionOf = (overview, name) => overview.regions.find((one) => one.region === name);

/** Where a region's dead letters are asked for, and its part of the answer. */
function asked(overview, region) {
  if (region === overview.region) return { path: "/deadletters", pick: (data) => data };
  return { path: "/answers/deadletters", pick: (data) => data?.answers[region] };
}

function Replay({ number }) {
  const [plan, setPlan] = useState(null);
  const [done, setDone] = useState(null);
  const ask = async () => {
    const answer = await post(`/deadletters/${number}/replay?dry_run=true`);
    if (answer.data) setPlan(answer.data);
    return answer;
  };
  const replay = async () => {
    const answer = await post(`/deadletters/${number}/replay`);
    if (answer.data) setDone(answer.data);
    return answer;
  };
  if (done?.is_superseded)
    return html`<p role="status">Its key has a later write, so the row stays as it is.</p>`;
  if (done)
    return html`<p role="status">
      Produced again. If it fails again, a new dead letter says why.
    </p>`;
  if (!plan) return html`<p><${Action} label="Replay …" run=${ask} /></p>`;
  return html`
    <p>Write ${plan.changes === 1 ? "this change" : `${plan.changes} changes`} again?</p>
    <p class="buttons">
      <${Action} kind="main" label="Replay" run=${replay} />
      <button onClick=${() => setPlan(null)}>Cancel</button>
    </p>`;
}

function Letter({ number, region, overview }) {
  const [answer, setAnswer] = useState(null);
  const { path, pick } = asked(overview, region);
  useEffect(() => void get(`${path}/${number}`).then(setAnswer), [path, number]);
  if (!answer) return html`<p class="note">Loading …</p>`;
  const letter = pick(answer.data);
  if (!letter) return html`<p class="bad">${answer.error || `${region} does not answer.`}</p>`;
  const { topic, partition, offset, change_index: index } = letter;
  const url = `${regionOf(overview, region)?.url?.replace(/\/$/, "")}/#/deadletters`;
  return html`<div class="box">
    <p>${letter.detail}</p>
    <${Facts} rows=${[
      ["Topic / partition / offset", `${topic} / ${partition} / ${offset}${index >= 0 ? `, change ${index}` : ""}`],
      ["Origin region", letter.origin_region || "unknown"],
      ["Size", bytes(letter.value_bytes)],
    ]} />
    <pre class="content">${(letter.event ? JSON.stringify(letter.event, null, 2) : (letter.value ?? ""))
      .split("\n")
      .map((line) => html`${line}<br />`)}</pre>
    ${
      region === overview.region
        ? html`<${Replay} number=${number} />`
        : html`<p><a href=${url}>Replay it in ${region}’s console</a></p>`
    }
  </div>`;
}

function Row({ letter, region, overview }) {
  const [isOpen, setOpen] = useState(false);
  const { detail } = letter;
  return html`<tbody>
    <tr>
      <td class="time">${clock(letter.at_ms)}</td>
      <td><span class="state warn"><${Mark} state="warning" /> ${letter.reason}</span></td>
      <td class="below">${detail.length > 140 ? `${detail.slice(0, 138)} …` : detail}</td>
      <td class="less whole">${letter.origin_region || "–"}</td>
      <td class="number less">${bytes(letter.value_bytes)}</td>
      <td class="number below">
        <button class="plain" aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>
          ${isOpen ? "Close" : "Open"}
        </button>
      </td>
    </tr>
    ${
      isOpen &&
      html`<tr><td colspan="6" class="below">
        <${Letter} number=${letter.number} region=${region} overview=${overview} />
      </td></tr>`
    }
  </tbody>`;
}

function List({ region, overview }) {
  const { path, pick } = asked(overview, region);
  const list = usePages(path, { limit: 25 }, 3000);
  const data = pick(list.data);
  if (list.data && !data)
    return html`<p class="note">${region} does not show them here: open its own console.</p>`;
  if (!data) return html`<p class="note">${list.error || "Loading …"}</p>`;
  if (!data.letters.length && !list.tokens.length)
    return html`<${Empty} title="No dead letters in ${region}">All records were processed.<//>`;
  return html`
    <table class="list">
      <thead><tr>
        <th>Time, UTC</th><th>Reason</th><th>Detail</th><th>Origin</th><th class="number">Size</th><th></th>
      </tr></thead>
      ${data.letters.map(
        (one) =>
          html`<${Row} key=${one.number} letter=${one} region=${region} overview=${overview} />`,
      )}
    </table>
    <${Pages} list=${{ ...list, data }} />`;
}

export default function DeadLetters({ overview, args: [region = overview.region] }) {
  const choices = overview.regions
    .filter((one) => one.nodes.length)
    .map((one) => [one.region, `${one.region} ${one.deadletters || ""}`]);
  const choose = (name) => (location.hash = `#/deadletters/${name}`);
  return html`
    <div class="top">
      <div>
        <h1>Dead letters</h1>
        <p class="verdict">Records that could not be processed. Their partitions continue without them.</p>
      </div>
      ${choices.length > 1 && html`<${Switch} label="Region" choices=${choices} value=${region} onChoose=${choose} />`}
    </div>
    <${List} key=${region} region=${region} overview=${overview} />`;
}
