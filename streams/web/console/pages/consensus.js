// Who leads each group, who holds which lock, and how far the service logs are.
import { count, Empty, html, Mark, plural, span, useLive } from "../files/kit.js";
import { ServiceLogs } from "../files/servicelogs.js";

export const title = "Locks and logs";
export const order = 45;
export const module = "consensus";
export const otherModule = "service_logs";
export const problemsOf = [module, otherModule];

const ms = (value) => (value == null ? "–" : `${count(value)} ms`);

function Group({ group }) {
  const state = group.trouble ? "alarm" : group.leader ? "up" : "down";
  return html`<tr>
    <td><b>${group.group}</b> <span class="note">${group.scope}</span></td>
    <td class="below">
      <${Mark} state=${state} />
      ${group.trouble || (group.leader ? `${group.leader} leads` : "no leader")}
    </td>
    <td class="number">${count(group.keys)}<span class="phone"> keys</span></td>
    <td class="number less">${ms(group.latency_ms?.p50)}</td>
    <td class="number less">${ms(group.latency_ms?.p99)}</td>
  </tr>`;
}

export default function Consensus() {
  return html`<${Locks} /><${ServiceLogs} />`;
}

function Locks() {
  const { data, status, error } = useLive("/consensus");
  if (status === 404) return html`<${Empty} title="No locks here">Consensus is switched off.<//>`;
  if (!data) return html`<p class="note">${error || "Loading …"}</p>`;
  const locks = data.groups.flatMap((group) => group.locks);
  const stuck = data.groups.filter((group) => group.trouble || !group.leader);
  const verdict = stuck.length
    ? `${plural(stuck.length, "consensus group")} unavailable.`
    : `${plural(data.groups.length, "consensus group")}, ${plural(locks.length, "lock")} held.`;
  return html`
    <div class="top"><div><h1>Locks and leaders</h1><p class="verdict">${verdict}</p></div></div>
    <section class="group">
      <h2>Held</h2>
      ${locks.length
        ? html`<table class="list">
            <thead><tr>
              <th>Lock</th><th>Holder</th><th class="number">Fencing token</th><th class="number">Lease ends in</th>
            </tr></thead>
            <tbody>
              ${locks.map(
                (lock) => html`<tr key=${lock.name}>
                  <td><b>${lock.name}</b></td>
                  <td class="below">${lock.holder.replace(/^"|"$/g, "")}</td>
                  <td class="number">${lock.fence}</td>
                  <td class="number less">${span(Math.max(0, lock.remaining_ms) / 1000)}</td>
                </tr>`,
              )}
            </tbody>
          </table>`
        : html`<p class="note">Nobody holds a lock. Try <code>dwcp lock run NAME -- COMMAND</code>.</p>`}
    </section>
    <section class="group">
      <h2>Consensus groups</h2>
      <table class="list">
        <thead><tr>
          <th>Group</th><th>Leader</th><th class="number">Keys</th>
          <th class="number">Latency p50</th><th class="number">p99</th>
        </tr></thead>
        <tbody>${data.groups.map((group) => html`<${Group} key=${group.group} group=${group} />`)}</tbody>
      </table>
    </section>`;
}
