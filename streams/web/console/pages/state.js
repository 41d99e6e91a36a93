// Entities: find them, or see one with its last versions and what each region answers.
import {
  Action,
  behind,
  clock,
  Command,
  count,
  Empty,
  Facts,
  html,
  Mark,
  NODE_URL,
  Pages,
  plural,
  post,
  span,
  useLive,
  usePages,
  useState,
} from "../files/kit.js";
import { Warnings } from "../files/mirror.js";

export const title = "State";
export const order = 40;
export const module = "state";
export const problemsOf = [module];

const SMALL = 15; // fields that are shown without folding
const CONFLICT_MS = 1000; // closer together, neither region may have seen the write of the other
const CHANGES_SHOWN = 4;
const PAGE = 25;
const QUERY_MS = 10000; // a field without an index is scanned

const show = (value) => (typeof value === "string" ? value : JSON.stringify(value));
const short = (text) => (text.length > 42 ? `${text.slice(0, 40)} …` : text);

/** Leaves of a document as [path, value]; lists stay whole. */
function leaves(value, path = "") {
  const isObject = value !== null && typeof value === "object" && !Array.isArray(value);
  if (!isObject || !Object.keys(value).length) return [[path, value]];
  return Object.entries(value).flatMap(([name, inner]) =>
    leaves(inner, path ? `${path}.${name}` : name),
  );
}

const Fields = ({ rows }) => html`<table class="fields"><tbody>
  ${rows.map(
    ([name, value]) =>
      html`<tr key=${name}><td class="note">${name}</td><td>${show(value)}</td></tr>`,
  )}
</tbody></table>`;

/** A small document whole; a large one by its members, folded. */
function Document({ document }) {
  const all = leaves(document);
  if (all.length <= SMALL) return html`<${Fields} rows=${all} />`;
  const members = Object.entries(document).map(([name, value]) => [name, leaves(value)]);
  const isPlain = ([, rows]) => rows.length === 1 && rows[0][0] === "";
  const plain = members.filter(isPlain).map(([name, rows]) => [name, rows[0][1]]);
  return html`
    <${Fields} rows=${plain} />
    ${members
      .filter((one) => !isPlain(one))
      .map(
        ([name, rows]) => html`<details key=${name}>
          <summary><b>${name}</b> <span class="note whole">${plural(rows.length, "field")}</span></summary>
          <${Fields} rows=${rows} />
        </details>`,
      )}`;
}

/** The slowest incoming link's lag. It is no bound on an answer's age, which each read reports. */
function lagText(overview) {
  const into = overview.links.filter((link) => link.to === overview.region);
  return into.length ? `Lag behind other regions: ${span(Math.max(...into.map(behind)))}.` : "";
}

function Found({ search }) {
  const list = usePages("/entities", { search, limit: PAGE }, 3000);
  if (!list.data) return html`<p class="note">${list.error || "Loading …"}</p>`;
  const unsearched = list.data.unsearched_partitions?.length;
  const gap = `This list lacks ${plural(unsearched ?? 0, "partition")}: a node is silent or still restoring.`;
  if (!list.data.entities.length && !unsearched)
    return html`<${Empty} title="Nothing found">No entity has this in its id.<//>`;
  return html`
    <${Warnings} texts=${unsearched ? [gap] : []} />
    <table class="list">
      <thead><tr>
        <th>Entity</th><th>Type</th><th>Last written in</th><th class="number">Last written, UTC</th>
      </tr></thead>
      <tbody>
        ${list.data.entities.map(
          (one) => html`<tr key=${one.entity}>
            <td><a href="#/state/${encodeURIComponent(one.entity)}">${one.entity}</a></td>
            <td class="less">${one.type}</td>
            <td class="below">${one.region}</td>
            <td class="number">${clock(one.at_ms)}</td>
          </tr>`,
        )}
      </tbody>
    </table>
    <${Pages} list=${list} />`;
}

/** Hands over the parameters of `GET /state`. In "Fields", each condition begins with a slash. */
function QueryForm({ onQuery }) {
  function submit(event) {
    event.preventDefault();
    const { type, prefix, where } = Object.fromEntries(new FormData(event.target));
    const conditions = where.trim().split(/\s+(?=\/[^\s=]*=)/).map((text) => ["where", text]);
    const given = [["type", type], ["prefix", prefix], ...conditions].filter(([, value]) => value);
    onQuery(String(new URLSearchParams(given)));
  }
  return html`<form class="inputs query" onSubmit=${submit} onReset=${() => onQuery("")}>
    <label>Type<input name="type" placeholder="vm" /></label>
    <label>Id begins with<input name="prefix" placeholder="vm-" /></label>
    <label>Fields<input name="where" placeholder="/host=h3 /power=on" /></label>
    <div class="buttons"><button>Filter</button><button type="reset">Clear</button></div>
  </form>`;
}

function Matches({ query }) {
  const [tokens, turn] = useState([]);
  const page = new URLSearchParams({ limit: PAGE + 1, after: tokens.at(-1) ?? "" });
  const { data, error } = useLive(`/state?${query}&${page}`, QUERY_MS);
  if (error) return html`<p class="warn">${error}</p>`;
  if (!data) return html`<p class="note">Searching …</p>`;
  if (!data.length && !tokens.length)
    return html`<${Empty} title="Nothing found">No entity matches this filter.<//>`;
  const next = data.length > PAGE ? data[PAGE - 1].entity : null;
  return html`
    <table class="list">
      <thead><tr><th>Entity</th><th>Type</th><th>First fields</th></tr></thead>
      <tbody>
        ${data.slice(0, PAGE).map(
          ({ entity, type, document }) => html`<tr key=${entity}>
            <td><a href="#/state/${encodeURIComponent(entity)}">${entity}</a></td>
            <td class="less">${type}</td>
            <td class="below">
              ${leaves(document)
                .slice(0, CHANGES_SHOWN)
                .map(
                  ([path, value]) =>
                    html`<span class="delta" key=${path}>${path} <b>${short(show(value))}</b></span>`,
                )}
            </td>
          </tr>`,
        )}
      </tbody>
    </table>
    <${Pages} list=${{ tokens, turn, data: { next } }} />`;
}

function Search({ overview }) {
  const [search, setSearch] = useState("");
  const [query, setQuery] = useState("");
  const region = overview.regions.find((one) => one.region === overview.region);
  return html`
    <div class="top">
      <div>
        <h1>State</h1>
        <p class="verdict">
          ${plural(region?.entities ?? 0, "entity", "entities")} in ${overview.region}. ${lagText(overview)}
        </p>
      </div>
      <input type="search" aria-label="Find an entity" placeholder="Search by id"
        disabled=${Boolean(query)} value=${search} onInput=${(event) => setSearch(event.target.value)} />
    </div>
    <${QueryForm} onQuery=${setQuery} />
    ${query ? html`<${Matches} key=${query} query=${query} />` : html`<${Found} search=${search} />`}`;
}

/** What a write changed, as [path, value]: of a whole document, what differs from the one before. */
function changes(write, before) {
  if (write.fields)
    return write.fields.map(({ path, operation, value }) => [
      path.slice(1).replaceAll("/", "."),
      operation === "set" ? show(value) : `${operation} ${value == null ? "" : show(value)}`,
    ]);
  if (!write.document || !before?.document) return [];
  const known = new Map(leaves(before.document).map(([path, value]) => [path, show(value)]));
  return leaves(write.document)
    .map(([path, value]) => [path, show(value)])
    .filter(([path, value]) => known.get(path) !== value);
}

/** Two regions wrote at the same time: who won, and a way to want the other one. */
function Conflict({ entity, version, writes: [one, other] }) {
  const gapMs = one && other ? Math.abs(one.time_ms - other.time_ms) : CONFLICT_MS;
  if (gapMs >= CONFLICT_MS || one.region === other.region) return null;
  const [winner, loser] = one.region === version.region ? [one, other] : [other, one];
  const again = () => post("/state", { entity, document: loser.document });
  return html`<div class="box warn-box">
    <p>
      <b>${winner.region} and ${loser.region} wrote this within ${count(gapMs)} ms.</b>${" "}
      The write of ${winner.region} wins in all regions.
    </p>
    ${loser.document && html`<p><${Action} label="Write what ${loser.region} wrote again" run=${again} /></p>`}
  </div>`;
}

function Write({ write, before }) {
  const found = changes(write, before);
  const more = found.length - CHANGES_SHOWN;
  return html`<tr>
    <td class="time">${clock(write.time_ms)}.${String(write.time_ms % 1000).padStart(3, "0")}</td>
    <td class="whole">${write.region}</td>
    <td class="below">
      ${!found.length && { delete: "deleted", put: "whole document", patch: "lifetime" }[write.operation]}
      ${found
        .slice(0, CHANGES_SHOWN)
        .map(
          ([path, value]) =>
            html`<span class="delta" key=${path}>${path} <b>${short(value)}</b></span>`,
        )}
      ${more > 0 && html`<span class="note">and ${more} more</span>`}
    </td>
  </tr>`;
}

/** Read back from the log, which takes a moment: the value does not wait for it. */
function Versions({ entity }) {
  const { data, error } = useLive(`/state/${encodeURIComponent(entity)}?versions=5`, 5000);
  if (!data) return html`<p class="note">${error || "Reading the last versions …"}</p>`;
  const { version, versions } = data;
  return html`
    <${Conflict} entity=${entity} version=${version} writes=${versions} />
    <section>
      <h2>Last versions</h2>
      <table class="list">
        <thead><tr><th>Time, UTC</th><th>Written in</th><th>Change</th></tr></thead>
        <tbody>
          ${versions.map(
            (one, i) => html`
              <${Write} key=${i} write=${one} before=${versions[i + 1]} />`,
          )}
        </tbody>
      </table>
    </section>`;
}

/** What another region answers, beside what ours does. */
function compared(answer, own) {
  if (!answer) return html`<span class="warn">missing, or no answer</span>`;
  if (JSON.stringify(answer.version) === JSON.stringify(own.version)) return "the same";
  return html`<span class="warn">
    <${Mark} state="warning" />the version of ${clock(answer.version.wall_ms)}
  </span>`;
}

function Entity({ entity, overview }) {
  const id = encodeURIComponent(entity);
  const { data, status, error } = useLive(`/state/${id}`, 2000);
  const { data: others } = useLive(`/answers/state/${id}`, 2000);
  const back = html`<a href="#/state">State</a>`;
  if (status === 404)
    return html`
      <p class="note">${back}</p>
      <h1>${entity}</h1>
      <p class="verdict">There is no such entity in ${overview.region}, or it was deleted or has expired.</p>`;
  if (!data) return html`<p class="note">${error || "Loading …"}</p>`;
  const howOld = data.staleness_s === null ? "of unknown age" : `at most ${span(Math.max(0.1, data.staleness_s))} old`;
  const answers = Object.entries(others?.answers ?? {});
  return html`
    <p class="note">${back} / ${data.type}</p>
    <div class="top"><div>
      <h1>${entity}</h1>
      <p class="verdict">This answer is <b>${howOld}.</b></p>
    </div></div>
    <div class="columns narrow">
      <div>
        <${Versions} entity=${entity} />
        <section><h2>Value</h2><${Document} document=${data.document} /></section>
      </div>
      <aside>
        <section>
          <h2>Version in each region</h2>
          <${Facts} rows=${[
            [overview.region, "as shown here"],
            ...answers.map(([region, answer]) => [region, compared(answer, data)]),
          ]} />
        </section>
        <section>
          <h2>Last written</h2>
          <${Facts} rows=${[
            ["in", data.version.region],
            ["at, UTC", clock(data.version.wall_ms)],
            ...(data.ttl_s ? [["lifetime", span(data.ttl_s)]] : []),
          ]} />
        </section>
        <section>
          <h2>From the command line</h2>
          <${Command} words=${["state", "get", "--url", NODE_URL]} name=${entity} />
        </section>
      </aside>
    </div>`;
}

export default function State({ overview, args: [entity] }) {
  if (!entity) return html`<${Search} overview=${overview} />`;
  if (entity === "." || entity === "..")
    return html`
      <p class="note"><a href="#/state">State</a></p>
      <h1>${entity}</h1>
      <p class="verdict">A browser cannot put this id into a URL. Read it from the command line:</p>
      <${Command} words=${["state", "get", "--url", NODE_URL]} name=${entity} />`;
  return html`<${Entity} key=${entity} entity=${entity} overview=${overview} />`;
}
