// Moves a consumer group to this region. The button that does so appears only after a dry run.
import { Action, Command, count, html, plural, post, prose, useState } from "./kit.js";
import { State, Warnings } from "./mirror.js";

const LINES_SHOWN = 12;

/** Promise only what the node has checked. */
function outcome({ exact, skipped, may_repeat: mayRepeat, problems, moved }) {
  const verb = moved ? "is" : "would be";
  if (exact) return [`nothing ${verb} skipped or duplicated`, "up"];
  if (skipped) return [`about ${plural(skipped, "record")} ${moved ? "are" : "would be"} skipped`, "alarm"];
  if (mayRepeat == null || problems.length)
    return ["its position is not confirmed, so records may be duplicated or skipped", "alarm"];
  if (mayRepeat) return [`up to ${plural(mayRepeat, "record")} may be duplicated`, "warning"];
  return ["no skip or duplicate was found, but see the warnings", "warning"];
}

function limited(lines) {
  const more = lines.length - LINES_SHOWN;
  return more > 0 ? [...lines.slice(0, LINES_SHOWN), `And ${count(more)} more.`] : lines;
}

function Report({ report }) {
  const [text, level] = outcome(report);
  const lagging = report.not_copied.map(
    (one) =>
      `${one.topic}/${one.partition} of ${one.region}: ${plural(one.offsets, "offset")} from ${count(one.from_offset)} not mirrored yet`,
  );
  return html`<div role="status" class="stack wraps">
    <p><${State} state=${text} level=${level} /></p>
    ${limited(report.problems).map((line) => html`<p class="bad">${prose(line)}</p>`)}
    <${Warnings} texts=${limited(report.warnings)} />
    ${limited(lagging).map((line) => html`<p class="note">${line}</p>`)}
  </div>`;
}

export function Failover({ group, region, canMove }) {
  const [{ report, wasRefused }, setResult] = useState({});
  const [isAccepted, setAccepted] = useState(false);
  const request = (isDryRun, force) => async () => {
    const answer = await post(`/mirror/failover?dry_run=${isDryRun}`, { group, to: region, force });
    if (answer.data) setResult({ report: answer.data, wasRefused: !isDryRun && !answer.data.moved });
    setAccepted(false);
    return answer;
  };
  if (report?.moved)
    return html`<section class="box stack">
      <h2>${group} is at home in ${region} now. Start its consumers here.</h2>
      <${Report} report=${report} />
    </section>`;
  if (!canMove) return null;
  const hasProblems = report?.problems.length > 0;
  return html`<section class="box stack">
    <h2>${report ? (wasRefused ? "Not moved: things changed since the dry run" : "Dry run: nothing was changed") : `Fail over to ${region}`}</h2>
    ${
      report
        ? html`<${Report} report=${report} />`
        : html`<p>Stop its consumers first. The dry run compares the records it would read next in both regions.</p>`
    }
    ${
      hasProblems &&
      html`<label>
        <input type="checkbox" name="force" checked=${isAccepted} onChange=${(event) => setAccepted(event.target.checked)} />
        ${" "}I accept that records may be skipped or duplicated
      </label>`
    }
    <p class="buttons">
      ${report && !hasProblems && html`<${Action} kind="main" label="Fail over now" run=${request(false, false)} />`}
      ${hasProblems && html`<${Action} kind="danger" label="Force the failover" disabled=${!isAccepted} run=${request(false, true)} />`}
      <${Action} key="dry" kind=${report ? "" : "main"} label=${report ? "Repeat the dry run" : "Start a dry run"} run=${request(true, false)} />
    </p>
    <${Command} words=${["mirror", "failover", "--to", region, "--dry-run"]} name=${group} />
  </section>`;
}
