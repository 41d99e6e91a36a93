// Where the tasks of each graph run, and what that sends between regions.
import { bytes, clock, count, Empty, html, plural, useLive } from "../files/kit.js";

export const title = "Placement";
export const order = 55;
export const module = "placement";
export const problemsOf = [module];

function Graph({ one }) {
  const moved = one.moved ? `, ${plural(one.moved, "task")} moved` : "";
  return html`<section class="group">
    <h2>${one.graph} <span class="note">${clock(one.at_ms)}${moved}</span></h2>
    <p>
      ${bytes(one.cross_bytes)} cross regions per run. The busiest region has
      ${" "}${Math.round(100 * one.lif)} % more work than the mean.
    </p>
    <table class="list">
      <thead><tr><th>Region</th><th class="number">Tasks</th></tr></thead>
      <tbody>
      ${Object.entries(one.tasks).map(
        ([region, tasks]) => html`<tr key=${region}>
          <td><b>${region}</b></td>
          <td class="number">${count(tasks)}<span class="phone"> tasks</span></td>
        </tr>`,
      )}
      </tbody>
    </table>
  </section>`;
}

export default function Placement() {
  const { data, error } = useLive("/placements", 5000);
  if (!data) return html`<p class="note">${error || "Loading …"}</p>`;
  if (!data.placements.length)
    return html`<${Empty} title="No task graphs">
      Write one to <code>dwcp.tasks</code>, and DWCP says in which region each task should run.
    <//>`;
  return html`
    <div class="top"><div>
      <h1>Placement</h1>
      <p class="verdict">${plural(data.placements.length, "task graph")} placed.</p>
    </div></div>
    ${data.placements.map((one) => html`<${Graph} key=${one.graph} one=${one} />`)}`;
}
