// A line chart over time, drawn by uPlot; all charts of a page show the same moment under the pointer.
import { useEffect, useRef, useState } from "../vendor/htm/standalone.module.js";
import { html } from "./markup.js";

// 1, 2, 5, 10, ...
const STEPS = Array.from({ length: 39 }, (_, i) => [1, 2, 5][i % 3] * 10 ** Math.floor(i / 3));
const dark = matchMedia("(prefers-color-scheme: dark)");
const colour = (name) =>
  getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
const time = (s) => new Date(s * 1000).toISOString().slice(11, 19);

/** Draw spans (as "down") and numbered marks of events behind and above the lines. */
function drawEvents(plot, { marks, spans }) {
  const { ctx, bbox } = plot;
  const ratio = devicePixelRatio;
  const place = (atS) => plot.valToPos(atS, "x", true);
  ctx.save();
  ctx.beginPath();
  ctx.rect(bbox.left, 0, bbox.width, bbox.top + bbox.height);
  ctx.clip();
  ctx.fillStyle = colour("bad-ground");
  for (const [from, to] of spans) {
    ctx.fillRect(place(from), bbox.top, Math.max(ratio, place(to) - place(from)), bbox.height);
  }
  for (const mark of marks) {
    const x = Math.round(place(mark.atS));
    ctx.strokeStyle = ctx.fillStyle = colour(mark.tone === "bad" ? "bad" : "text");
    ctx.lineWidth = (mark.isChosen ? 3 : 1) * ratio;
    ctx.setLineDash(mark.tone === "bad" ? [] : [3 * ratio, 3 * ratio]);
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
    if (!mark.label) continue;
    ctx.beginPath();
    ctx.arc(x, bbox.top - 10 * ratio, 8 * ratio, 0, 7);
    ctx.fill();
    ctx.fillStyle = colour("ground");
    ctx.font = `600 ${11 * ratio}px ${getComputedStyle(document.body).fontFamily}`;
    ctx.textAlign = "center";
    ctx.textBaseline = "middle";
    ctx.fillText(mark.label, x, bbox.top - 9.5 * ratio);
  }
  ctx.restore();
}

/** Ticks of a logarithmic axis: 0.01, 0.1, 1, ... */
function decades(_, __, low, high) {
  const found = [];
  for (let one = 10 ** Math.round(Math.log10(low)); one <= high * 1.01; one *= 10) found.push(one);
  return found;
}

const decade = (s) => (s < 1 ? `${Math.round(s * 1000)} ms` : `${Math.round(s)} s`);

function options({ lines, bands, format, isLog, height, minStep, events, onPoint }) {
  const axis = {
    stroke: colour("note"),
    font: `12px ${getComputedStyle(document.body).fontFamily}`,
    grid: { stroke: colour("hairline"), width: 1 },
    ticks: { show: false },
  };
  return {
    width: 300,
    height,
    padding: [24, 16, 0, 0],
    legend: { show: false },
    cursor: { sync: { key: "time" }, points: { size: 6 }, drag: { x: false, y: false }, y: false },
    scales: {
      x: { time: true },
      y: isLog
        ? {
            distr: 3,
            range: (_, __, high) => [0.01, 10 ** Math.max(1, Math.ceil(Math.log10(high || 1)))],
          }
        : { range: (_, low, high) => [0, Math.max(4 * minStep, high > 0 ? high * 1.15 : 1)] },
    },
    axes: [
      {
        ...axis,
        grid: { show: false },
        space: 90,
        size: 28,
        gap: 4,
        values: (_, ticks) => ticks.map((s) => time(s).slice(0, ticks[1] - ticks[0] < 60 ? 8 : 5)),
      },
      {
        ...axis,
        size: 56,
        gap: 6,
        space: height > 180 ? 36 : 22,
        incrs: STEPS.map((step) => step * minStep),
        ...(isLog && { splits: decades, filter: (_, splits) => splits }),
        values: (_, ticks) =>
          ticks.map((one) => (one == null ? "" : isLog ? decade(one) : format(one))),
      },
    ],
    series: [
      {},
      ...lines.map((line) => ({
        stroke: colour(line.colour ?? "blue"),
        width: line.isThin ? 1 : 1.75,
        dash: line.dash,
        fill: line.fill && colour(line.fill),
        points: { show: false },
        spanGaps: line.spanGaps ?? false,
      })),
    ],
    bands: bands.map((series) => ({ series, fill: colour("band") })),
    hooks: {
      drawClear: [(plot) => drawEvents(plot, events.current)],
      setCursor: [(plot) => onPoint(plot.cursor.idx)],
    },
  };
}

/**
 * title, x: seconds; lines: {label, values, colour, fill, dash, isThin}; format: a value's text;
 * bands: pairs of lines, by their place from 1, upper first, to fill between;
 * minStep: the smallest difference that `format` shows, so that no two ticks read the same;
 * marks: {atS, label, tone}; spans: [from, to] in seconds, as long as it was down.
 */
export function Chart({
  title,
  x,
  lines,
  format,
  bands = [],
  marks = [],
  spans = [],
  isLog = false,
  height = 210,
  minStep = 1,
}) {
  const holder = useRef(null);
  const plot = useRef(null);
  const events = useRef({ marks, spans });
  const [point, setPoint] = useState(null);
  const [theme, setTheme] = useState(dark.matches);
  events.current = { marks, spans };
  useEffect(() => {
    const turn = () => setTheme(dark.matches);
    dark.addEventListener("change", turn);
    return () => dark.removeEventListener("change", turn);
  }, []);
  useEffect(() => {
    const made = new uPlot(
      options({ lines, bands, format, isLog, height, minStep, events, onPoint: setPoint }),
      [x, ...lines.map((line) => line.values)],
      holder.current,
    );
    plot.current = made;
    const sizes = new ResizeObserver(([entry]) =>
      made.setSize({ width: entry.contentRect.width, height }),
    );
    sizes.observe(holder.current);
    return () => {
      sizes.disconnect();
      made.destroy();
    };
  }, [theme, lines.map((line) => line.label).join(), isLog, height]);
  useEffect(() => plot.current.setData([x, ...lines.map((line) => line.values)]), [x, lines]);
  const at = point != null && x[point] != null ? point : null;
  return html`<figure class="chart">
    <figcaption>
      <h2>${title}</h2>
      ${lines
        .filter((line) => !line.isSilent)
        .map((line) => html`<${Key} key=${line.label} line=${line} at=${at} format=${format} />`)}
      ${at != null && html`<span class="key">${time(x[at])}</span>`}
    </figcaption>
    <div ref=${holder}></div>
  </figure>`;
}

/** A line's colour and name, and its value under the pointer. */
function Key({ line, at, format }) {
  const kind = `${line.colour ?? "blue"} ${line.dash ? "dashed" : ""} ${line.fill ? "filled" : ""}`;
  const value = at == null ? null : line.values[at];
  return html`<span class="key">
    ${line.label && html`<i class="swatch ${kind}"></i>${line.label}`}
    ${at != null && html` <b>${value == null ? "–" : format(value)}</b>`}
  </span>`;
}
