// A line chart of one value over the last minutes, with a value axis from zero and a time axis.

import { h, svg } from "./dom.js";

/** The width and height of the SVG coordinate system. The SVG is stretched to fit its container; the labels are HTML and keep their size. */
const SIZE = 100;

/**
 * Returns the maximum of the chart's value axis: the smallest round number that is at least `value`. Half of that
 * number is round too, because it labels the middle of the axis.
 * @param {number} value
 */
function ceiling(value) {
  if (value <= 0) return 1;
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return magnitude * ([1, 2, 4, 6, 8].find((step) => step * magnitude >= value) ?? 10);
}

/**
 * @param {object} options
 * @param {string} options.label
 * @param {{ at: number, value: number | null }[]} options.points the oldest first; `at` is in ms since 1970, and a null value is a gap
 * @param {number} options.minutes the length of the time axis, which ends at the last point
 * @param {(value: number) => string} options.write formats a value with its unit
 * @returns {HTMLElement}
 */
export function chart({ label, points, minutes, write }) {
  const length = minutes * 60_000;
  const start = (points.at(-1)?.at ?? 0) - length;
  const shown = points.filter(({ at }) => at >= start);
  const known = shown.flatMap(({ value }) => value ?? []);
  const top = Math.max(1, ceiling(Math.max(0, ...known)));
  const path = shown.map(({ at, value }, index) => {
    if (value === null) return "";
    const point = `${(((at - start) / length) * SIZE).toFixed(1)} ${(SIZE - (value / top) * SIZE).toFixed(1)}`;
    // Continue the line if the previous sample has a value. Otherwise start a new line with a segment of length zero
    // (`h0`), so that a single point between two gaps is still drawn.
    return typeof shown[index - 1]?.value === "number" ? `L${point}` : `M${point}h0`;
  });
  // An older value must not pass for the current one.
  const last = shown.at(-1)?.value ?? null;
  const text = last === null ? "no data" : write(last);
  const axis = (/** @type {string} */ name, /** @type {string[]} */ ticks) => h("div", { class: `axis ${name}`, "aria-hidden": "true" }, ticks.map((tick) => h("span", {}, tick)));
  return h(
    "figure",
    { class: "chart" },
    h("figcaption", {}, h("span", {}, label), h("strong", {}, text)),
    axis("values", [top, top / 2, 0].map((value) => write(value))),
    svg(
      "svg",
      { viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: "none", role: "img", "aria-label": `${label}: ${text}` },
      svg("path", { d: `M0 0H${SIZE}M0 ${SIZE / 2}H${SIZE}`, class: "grid" }),
      svg("path", { d: `M0 0V${SIZE}H${SIZE}`, class: "axes" }),
      svg("path", { d: path.join("") || "M0 0", class: "line" }),
    ),
    axis("time", [`${minutes} min ago`, "now"]),
  );
}
