// The overview's rows about changing region: applications' permissions, the last drill, and cutovers.
import { count, html, plural, prose, span } from "./kit.js";
import { known, State } from "./mirror.js";

const STEPS = ["standby", "fence", "transactions", "consumers", "drain", "reconcile", "groups", "promote", "grant", "reverse"];
const FAILBACK_STEPS = ["standby", "reconcile"];
const SILENT_S = 90; // a running command reports more often

const Way = ({ row }) => html`<b>${row.from}</b> <span class="arrow">→</span> ${row.to}`;
const ofWay = (way) => (row) => row.from === way.from && row.to === way.to;

export const rightText = ({ principal, operations, resource, name, is_prefix: isPrefix }) =>
  `${principal} lacks ${operations.join(", ")} on ${resource} ${name}${isPrefix ? "*" : ""}`;

export const vanishedText = (row) =>
  row.is_allowed ? rightText(row) : `${row.principal} is no longer denied ${row.operations.join(", ")} on ${row.resource} ${row.name}`;

/** The ACLs of grants and fences that are gone, or cannot be checked. */
export function AddedAcls({ readiness: { vanished_acls: vanished = [], acl_doubts: doubts = {}, omitted } }) {
  const lines = [
    ...vanished.map((row) => `A ${row.purpose} has disappeared from ${row.region}: ${vanishedText(row)}.`),
    ...(omitted.vanished_acls ? [`And ${count(omitted.vanished_acls)} more.`] : []),
    ...Object.entries(doubts).map(([region, text]) => `Not checked in ${region}: ${text}.`),
  ];
  if (!lines.length) return null;
  return html`<section class="cutover">
    <h2>Grants and fences</h2>
    ${lines.map((line) => html`<p key=${line} class="warn">${line}</p>`)}
    <p class="note">Restore these ACLs, or accept that with <code>dwcp mirror readiness --forget-acls</code></p>
  </section>`;
}

function Rights({ way, first }) {
  if (way.rights_missing === 0) return html`<${State} state="none missing" />`;
  if (!first) return html`<${State} state="unknown" /><span class="note">${prose(way.rights_doubt)}</span>`;
  return html`<${State} state=${`${count(way.rights_missing)} missing`} level="alarm" />
    <span class="note">${rightText(first)}</span>`;
}

function Drill({ way, drill }) {
  if (!drill) return html`None known<span class="note"><code>dwcp mirror drill --from ${way.from} --to ${way.to}</code></span>`;
  const reason = drill.rights_missing ? `${plural(drill.rights_missing, "permission")} missing` : drill.problems[0];
  return html`<${State} state=${`${drill.ok ? "passed" : "failed"} ${span(drill.age_s)} ago`} level=${drill.ok ? "up" : "alarm"} />
    <span class="note">
      Records that would be lost: ${known(drill.lost)}; skipped: ${known(drill.would_skip)}; duplicated: ${known(drill.would_repeat)}${reason && prose(`; ${reason}`)}
    </span>`;
}

export function Drills({ readiness: { directions, drills = [], missing_rights: rights = [] } }) {
  const ways = directions.filter((way) => way.user_topics);
  if (!ways.length) return null;
  return html`<table class="list drills">
    <thead><tr><th>Lost region → standby</th><th>Applications' permissions</th><th>Last drill</th></tr></thead>
    <tbody>
      ${ways.map(
        (way) => html`<tr key=${`${way.from}>${way.to}`}>
          <td><${Way} row=${way} /></td>
          <td class="below"><span class="phone">Permissions: </span><${Rights} way=${way} first=${rights.find(ofWay(way))} /></td>
          <td class="below"><span class="phone">Drill: </span><${Drill} way=${way} drill=${drills.find(ofWay(way))} /></td>
        </tr>`,
      )}
    </tbody>
  </table>`;
}

function progress({ step, waiting, reverse, from, age_s: ageS }) {
  if (step === "aborted") return `Aborted ${span(ageS)} ago.`;
  if (step === "done") return `Finished ${span(ageS)} ago${reverse ? "" : `, without mirroring back to ${from}`}.`;
  const silence = ageS > SILENT_S ? ` No command has reported for ${span(ageS)}: repeat it to continue.` : "";
  return `${waiting ? `Waiting: ${waiting}` : step === "aborting" ? "Aborting" : "In progress"}.${silence}`;
}

function Cutover({ cutover }) {
  const isFailback = cutover.failback.length > 0;
  const steps = (cutover.reverse ? STEPS : STEPS.slice(0, -1)).filter((step) => isFailback || !FAILBACK_STEPS.includes(step));
  const reached = cutover.step === "done" ? steps.length : steps.indexOf(cutover.step);
  const hasEnded = ["done", "aborted"].includes(cutover.step);
  return html`<section class="cutover">
    <h2>${isFailback ? "Failback" : "Cutover"} of ${cutover.topic}, ${cutover.from} → ${cutover.to}</h2>
    ${reached >= 0 &&
    html`<ol>
      ${steps.map(
        (step, index) => html`<li key=${step} class=${index < reached ? "passed" : ""} aria-current=${index === reached && "step"}>${step}</li>`,
      )}
    </ol>`}
    <p class=${hasEnded ? "note" : "warn"}>
      ${plural(cutover.topics, "topic")}, ${plural(cutover.groups, "group")}. ${prose(progress(cutover))}
    </p>
  </section>`;
}

export const Cutovers = ({ readiness: { cutovers = [] } }) =>
  cutovers.map((cutover) => html`<${Cutover} key=${`${cutover.from}>${cutover.to}>${cutover.topic}`} cutover=${cutover} />`);
