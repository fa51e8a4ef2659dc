// Line charts over the history. A time without a measurement is a gap, never a zero.

import { show } from "./data.js";
import { h, redraw } from "./dom.js";
import { UNKNOWN, bytes, latency, number, short, wallClock, zoneName } from "./format.js";
import { card } from "./ui.js";

const WIDTH = 1000;
const HEIGHT = 100;
const RANGES = { "15m": "15 min", "1h": "1 hour", "1d": "1 day", "7d": "7 days", "30d": "30 days" };

/** The time under the pointer, which all charts share. */
let hovered = null;

/** Returns a round upper limit. With `base` 1024, it is round in binary units. */
function limit(highest, base) {
  const unit = base ** Math.floor(Math.log(highest) / Math.log(base));
  const power = 10 ** Math.floor(Math.log10(highest / unit));
  return Math.min([1, 2, 4, 6, 8, 10].find(step => step * power * unit >= highest) * power, base) * unit;
}

/** Splits a series into runs of consecutive measurements. */
function runs({ points, step }, key) {
  const all = [];
  points.forEach((point, index) => {
    if (point[key] === null) return;
    const previous = points[index - 1];
    if (!previous || previous[key] === null || point.time - previous.time > 2.5 * step) all.push([]);
    all.at(-1).push(point);
  });
  return all;
}

/** `series` are pairs of a key in the points and a label. `floor` is the lowest limit of the axis. */
export function chart(history, { title, series, format, floor, base = 10 }) {
  const { points, end, step } = history;
  // A young history fills the width instead of being squeezed into its right edge.
  const start = Math.max(history.start, Math.min(points[0]?.time ?? history.start, end - 60));
  const top = limit(Math.max(floor, ...points.flatMap(point => series.map(([key]) => point[key] ?? 0))), base);
  const x = time => (((time - start) / (end - start)) * WIDTH).toFixed(1);
  const y = value => (HEIGHT - (value / top) * HEIGHT).toFixed(1);
  const draw = ([key], index) =>
    runs(history, key).map(run => {
      const line = run.map(point => `${x(point.time)} ${y(point[key])}`).join("L");
      const area = `M${x(run[0].time)} ${HEIGHT}L${line}V${HEIGHT}Z`;
      return [h(`path.area.series${index}`, { d: area }), h(`path.line.series${index}`, { d: `M${line}h0` })];
    });

  const time = hovered ?? end;
  const distance = point => Math.abs(point.time - time);
  const shown = points.filter(point => distance(point) <= 2.5 * step).sort((a, b) => distance(a) - distance(b))[0];
  const legend = ([key, label], index) =>
    h(`span.key.series${index}`, `${label} `, h("b", shown?.[key] == null ? UNKNOWN : format(shown[key])));
  const hover = time => {
    hovered = time;
    redraw();
  };
  const onpointermove = ({ clientX, currentTarget }) => {
    const box = currentTarget.getBoundingClientRect();
    hover(start + ((clientX - box.left) / box.width) * (end - start));
  };
  const label = time => (end - start > 86_400 ? wallClock(time).slice(5, 16) : wallClock(time).slice(11, end - start > 600 ? 16 : 19));
  const frame = { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": `Chart: ${title}` };
  return h(
    "figure.chart",
    h("figcaption", series.map(legend)),
    h(
      "div.y",
      [top, top / 2, 0].map(value => h("span", format(value))),
    ),
    h(
      "svg",
      { ...frame, onpointermove, onpointerleave: () => hover(null) },
      [0, HEIGHT / 2, HEIGHT].map(level => h("line.grid", { x2: WIDTH, y1: level, y2: level })),
      series.map(draw),
      hovered && shown && h("line.cursor", { x1: x(shown.time), x2: x(shown.time), y2: HEIGHT }),
    ),
    h("div.x", h("span", label(start)), hovered && shown && h("b", label(shown.time)), h("span", `${label(end)} ${zoneName(end)}`)),
  );
}

const LOAD_CHARTS = [
  {
    title: "IOPS",
    series: [
      ["reads", "Read"],
      ["writes", "Write"],
    ],
    format: n => (n < 100 ? short(n) : number(n)),
    floor: 10,
  },
  {
    title: "Throughput",
    series: [
      ["read_bytes", "Read"],
      ["written_bytes", "Write"],
    ],
    format: n => `${bytes(n)}/s`,
    floor: 2 ** 20,
    base: 1024,
  },
  {
    title: "Latency",
    series: [
      ["latency", "Average"],
      ["p99_latency", "Worst p99"],
    ],
    format: latency,
    floor: 0.001,
  },
];

/** IOPS, throughput and latency. The user sets `period.range` to one of `period.choices`. */
export function loadCharts(title, history, period) {
  const choice = range => {
    const onclick = () => Object.assign(period, { range }) && redraw();
    return h("button", { type: "button", "aria-pressed": String(range === period.range), onclick }, RANGES[range]);
  };
  return h(
    "div.page",
    { id: "load" },
    h("div.heading", h("h2", title), h("div.choices", { role: "group", "aria-label": "Time range" }, period.choices.map(choice))),
    show(history, value =>
      h(
        "div.columns.three",
        LOAD_CHARTS.map(options => card(options.title, null, chart(value, options))),
      ),
    ),
  );
}
