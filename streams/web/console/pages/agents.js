// Faust's own monitor, live: what the agents of each node do.
import {
  count,
  Facts,
  html,
  Mark,
  plural,
  span,
  useLive,
  useMemo,
  useRef,
} from "../files/kit.js";

export const title = "Agents";
export const joinsNodes = true;
export const order = 60;
export const module = "state";

const ms = (seconds) =>
  seconds == null ? "–" : seconds < 0.001 ? "< 1 ms" : `${count(seconds * 1000)} ms`;

/** Growth a second between two answers, by "row/node/agent"; two nodes may have one name.
 * There is none for a new or restarted agent. */
function useRates(data) {
  const last = useRef({ atMs: 0, counts: {} });
  return useMemo(() => {
    const atMs = performance.now();
    const before = last.current;
    const counts = {};
    const rates = {};
    for (const [row, node] of (data?.nodes ?? []).entries()) {
      for (const { agent, received } of node.agents) {
        const name = `${row}/${node.node}/${agent}`;
        const grown = received - before.counts[name];
        counts[name] = received;
        if (grown >= 0) rates[name] = (1000 * grown) / (atMs - before.atMs);
      }
    }
    last.current = { atMs, counts };
    return rates;
  }, [data]);
}

function Node({ row, node, rates }) {
  const errors = html`<span class="bad"><${Mark} state="alarm" />${count(node.send_errors)}</span>`;
  const each = node.rebalance_s ? `, ${span(node.rebalance_s)} each` : "";
  return html`<section class="group">
    <h2>${node.node} <span class="note">${node.region}</span></h2>
    <div class="columns narrow">
      <table class="list">
        <thead><tr>
          <th>Agent</th><th>Topics</th><th class="number">Records/s</th><th class="number">Queued</th>
          <th class="number">Records since restart</th>
        </tr></thead>
        <tbody>
          ${node.agents.map(
            ({ agent, topics, waiting, received }) => html`<tr key=${agent}>
              <td><b>${agent}</b></td>
              <td class="below">${topics.join(", ") || html`<span class="note">none: the node feeds it</span>`}</td>
              <td class="number">
                ${count(rates[`${row}/${node.node}/${agent}`])}<span class="phone"> a second</span>
              </td>
              <td class="number less">${count(waiting)}</td>
              <td class="number less">${count(received)}</td>
            </tr>`,
          )}
        </tbody>
      </table>
      <${Facts} rows=${[
        ["Processing time per event", ms(node.run_time_s)],
        ["Commit latency, p50", ms(node.commit_s.p50)],
        ["Commit latency, p99", ms(node.commit_s.p99)],
        ["Rebalances", `${count(node.rebalances)}${each}`],
        ["Produce errors", node.send_errors ? errors : "0"],
        ...Object.entries(node.tables).map(([name, table]) => [
          `Table ${name}`,
          `${count(table.keys_updated)} updates`,
        ]),
      ]} />
    </div>
  </section>`;
}

export default function Agents() {
  const { data, error } = useLive("/stats", 2000);
  const rates = useRates(data);
  if (!data) return html`<p class="note">${error || "Loading …"}</p>`;
  const total = Object.values(rates).reduce((sum, rate) => sum + rate, 0);
  const agents = data.nodes.flatMap((node) => node.agents);
  const isMeasured = Object.keys(rates).length === agents.length;
  const rate = isMeasured ? ` consuming ${plural(Math.round(total), "record")} a second` : ", measuring the rate";
  const waiting = agents.reduce((sum, agent) => sum + agent.waiting, 0);
  return html`
    <div class="top ruled"><div>
      <h1>Agents</h1>
      <p class="verdict">
        ${plural(data.nodes.length, "node")}${rate};${" "}
        ${waiting ? plural(waiting, "record") : "none"} queued.
      </p>
    </div></div>
    ${data.nodes.map((node, row) => html`<${Node} key=${row} row=${row} node=${node} rates=${rates} />`)}
    <p class="note">
      Faust's raw data: <a href="stats">counters</a> and <a href="assignment/">partitions</a> as JSON, and${" "}
      <a href="graph/">its service graph</a>, which is DOT text unless the node has Graphviz.
    </p>`;
}
