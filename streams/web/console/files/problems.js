// The problems that the nodes report. The console shows their verdict, and has none of its own.
import { html, Mark, prose, tone, visible } from "./kit.js";

const ROWS_OPEN = 5;
const LEVELS = { ok: "up", warning: "warning", unknown: "warning" };
const LIST = new Intl.ListFormat("en");

/** The level of a mark, for a health or a severity. */
export const levelOf = (severity) => LEVELS[severity] ?? "alarm";

/** The problems for which `dwcp status --check` fails. */
export const failing = ({ problems }) => problems.filter((row) => row.severity !== "warning");

/** A page shows its modules' problems, and the silence of nodes if it `joinsNodes`. */
export const concerns = (row, { problemsOf = [], joinsNodes }) =>
  problemsOf.includes(row.module) || (joinsNodes && row.kind === "not_checked" && !row.node);

/** The verdict in words. It names only regions that were asked. */
export function healthText({ health, problems, regions }) {
  const isWorst = (row) => row.severity !== "warning" && levelOf(row.severity) === levelOf(health);
  const rows = health === "ok" ? regions.filter((region) => region.nodes.length) : problems.filter(isWorst);
  const names = [...new Set(rows.map((row) => row.region))].sort();
  const subject = names.length > 3 ? `${names.length} regions` : LIST.format(names);
  if (health === "unknown") return `The health of ${subject} is unknown`;
  if (health === "ok") return `${subject} ${names.length === 1 ? "is" : "are"} healthy`;
  return `${subject} ${names.length === 1 ? "needs" : "need"} attention`;
}

const Rows = ({ rows }) => html`<ul>
  ${rows.map((row) => {
    const level = levelOf(row.severity);
    return html`<li>
      <p>
        <b class=${tone(level)}><${Mark} state=${level} /> ${visible(`${row.module.replace("_", " ")} ${row.severity}`)}</b>
        <span class="note">${visible(row.node ? `${row.region} · ${row.node}` : row.region)}</span>
      </p>
      <p>${prose(row.cause)}<span class="note">Remedy: ${prose(row.remedy)}</span></p>
    </li>`;
  })}
</ul>`;

export function Problems({ rows }) {
  if (!rows.length) return null;
  const rest = rows.slice(ROWS_OPEN);
  return html`<section class="problems" aria-label="Problems">
    <${Rows} rows=${rows.slice(0, ROWS_OPEN)} />
    ${rest.length > 0 && html`<details><summary>${rest.length} more</summary><${Rows} rows=${rest} /></details>`}
  </section>`;
}
