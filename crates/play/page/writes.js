// The test client's writes, newest on the right, with the latency and the outcome of each.

import { h } from "./dom.js";
import { part } from "./part.js";

/** @typedef {import("./state.js").State["load"]} Load */

const TALLEST = 1000;

/** @param {(line: string) => void} execute */
export function writes(execute) {
  const bars = h("div", { class: "bars", "aria-hidden": "true" });
  const counts = h("div", { class: "row", role: "status" });
  const turn = h("div", { class: "row" });
  const checked = h("div", { role: "status" });
  const drawBars = part(bars, (/** @type {Load["last"]} */ last) =>
    last.map(([outcome, millis]) => {
      // Use a logarithmic scale, so that a write of 1 ms is visible next to one of 1 s.
      const height = outcome === null ? 100 : Math.min(100, 8 + (92 * Math.log1p(millis)) / Math.log1p(TALLEST));
      return h("span", { class: `bar ${outcome ?? "waits"}`, style: { height: `${height}%` } });
    }),
  );
  const drawCounts = part(counts, (/** @type {Pick<Load, "ok" | "failed" | "unknown">} */ { ok, failed, unknown }) => [
    h("span", { class: "tag good" }, `${ok} succeeded`),
    h("span", { class: "tag bad", title: "Rejected or never sent, so not applied" }, `${failed} failed`),
    h("span", { class: "tag warn", title: "Timed out, so they may or may not have been applied" }, `${unknown} unknown`),
  ]);
  const drawTurn = part(turn, (/** @type {{ on: boolean, some: boolean }} */ { on, some }) => [
    some && h("button", { title: "check", "data-place": "check", onclick: () => execute("check") }, "Verify writes"),
    h("button", { title: `load ${on ? "off" : "on"}`, "data-place": "load", onclick: () => execute(`load ${on ? "off" : "on"}`) }, on ? "Stop writing" : "Start writing"),
  ]);
  const drawChecked = part(checked, (/** @type {Load["checked"]} */ found) => found && h("p", { class: `note ${found[0] ? "" : "bad"}` }, h("strong", {}, "Last check: "), h("span", {}, found[1])));
  const node = h("section", { class: "card stack" }, h("div", { class: "row" }, h("h2", { class: "grow" }, "Client writes"), counts, turn), bars, checked);
  return {
    node,
    /** @param {Load} load */
    show(load) {
      drawBars(load.last);
      drawCounts({ ok: load.ok, failed: load.failed, unknown: load.unknown });
      drawTurn({ on: load.on, some: load.last.length > 0 });
      drawChecked(load.checked);
      bars.hidden = load.last.length === 0;
    },
  };
}
