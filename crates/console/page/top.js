// The view "Top": which prefix, user, client or call causes the load, and which prefix takes the space.

import { size } from "./bytes.js";
import { Refusal, call } from "./calls.js";
import { chart } from "./chart.js";
import { command } from "./command.js";
import { fill, h, svg } from "./dom.js";
import { escapedName } from "./names.js";
import { problem } from "./session.js";

/** @import { TopReport, TopRow } from "./types.d.ts" */

const REFRESH_INTERVAL = 2_000;
/** The members keep this many steps of history, each of `STEP` ms. */
const STEPS = 30;
const STEP = 10_000;

/** @type {Record<TopReport["by"], string>} */
const GROUPINGS = { prefix: "Prefix", namespace: "Namespace", user: "User", client: "Client", call: "Call" };
/** @type {[seconds: number, label: string][]} */
const WINDOWS = [[5, "5 s"], [60, "1 min"], [300, "5 min"]];

/** @param {number} value */
const number = (value) => (value > 0 && value < 0.1 ? "<0.1" : value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 }));
/** @param {number} value */
const bytes = (value) => (value === 0 ? "0" : size(Math.ceil(value)));

/** `name` is the value of `--sort`. @type {{ name: string, title: string, of: (row: TopRow) => number | null, write: (value: number) => string, isSpace?: true }[]} */
const COLUMNS = [
  { name: "weight", title: "Weight", of: (row) => row.weight_percent, write: (percent) => `${percent.toFixed(1)} %` },
  { name: "requests", title: "Req/s", of: (row) => row.requests_per_second, write: number },
  { name: "writes", title: "Writes/s", of: (row) => row.writes_per_second, write: number },
  { name: "in", title: "In/s", of: (row) => row.bytes_in_per_second, write: bytes },
  { name: "out", title: "Out/s", of: (row) => row.bytes_out_per_second, write: bytes },
  { name: "visited", title: "Keys visited/s", of: (row) => row.keys_visited_per_second, write: number },
  { name: "watches", title: "Watches", of: (row) => row.watches, write: number },
  { name: "events", title: "Events/s", of: (row) => row.events_per_second, write: number },
  { name: "keys", title: "Live keys", of: (row) => row.live_keys, write: number, isSpace: true },
  { name: "bytes", title: "Live bytes", of: (row) => row.live_bytes, write: bytes, isSpace: true },
  { name: "history", title: "History", of: (row) => row.history_bytes, write: bytes, isSpace: true },
  { name: "errors", title: "Errors/s", of: (row) => row.errors_per_second, write: number },
  { name: "quota", title: "Quota", of: (row) => row.quota_percent, write: (percent) => `${Math.floor(percent)} %`, isSpace: true },
];

/** @param {string} by */
const columnsOf = (by) => COLUMNS.filter(({ isSpace }) => !isSpace || by === "prefix" || by === "namespace");

/** @param {HTMLElement} main */
export function top(main) {
  const view = { by: "prefix", sort: "weight", seconds: 5, filter: "" };
  const filter = h("input", { type: "search", placeholder: "Filter", "aria-label": "Filter by name" });
  filter.addEventListener("input", () => choose({ filter: filter.value }));
  const [choices, notes, graph, equivalent] = [h("div", { class: "row choices" }), h("div", { class: "stack" }), h("div"), h("div")];
  const [heading, body] = [h("tr"), h("tbody")];
  const results = h("div", { class: "stack", hidden: true }, h("div", { class: "card" }, graph), h("div", { class: "card table" }, h("table", { class: "ranking" }, h("thead", {}, heading), body)));
  /** Identifies the newest request. The responses to older ones are dropped. */
  let latest = 0;
  let timer = 0;
  /** The view that the column headings were drawn for. They are not redrawn with every report, so that they keep the focus. */
  let headed = "";

  /** @param {Partial<typeof view>} change */
  function choose(change) {
    Object.assign(view, change);
    if (!columnsOf(view.by).some(({ name }) => name === view.sort)) view.sort = "weight";
    for (const [button, isChosen] of buttons) button.ariaPressed = String(isChosen());
    if (filter.value !== view.filter) filter.value = view.filter;
    if (document.activeElement !== filter) getSelection()?.removeAllRanges();
    fill(equivalent, command("top", `--by=${view.by}`, `--sort=${view.sort}`, `--window=${view.seconds}s`, ...(view.filter ? [`--filter=${view.filter}`] : [])));
    void refresh();
  }

  async function refresh() {
    const request = (latest += 1);
    clearTimeout(timer);
    try {
      const found = document.hidden ? null : await call("top", view);
      if (request !== latest) return;
      // Redrawing would clear a selection, such as a prefix that the user is about to copy.
      const selection = getSelection();
      const isSelecting = selection?.type === "Range" && body.contains(selection.anchorNode);
      if (found && !isSelecting) draw(found.report, found.count);
    } catch (error) {
      if (request !== latest) return;
      results.hidden = true;
      fill(notes, problem(error, () => void refresh()));
      // Asking again cannot help until another user logs in.
      if (error instanceof Refusal && ["login", "denied"].includes(error.code)) return;
    }
    timer = setTimeout(() => void refresh(), REFRESH_INTERVAL);
  }

  /**
   * @param {TopReport} report
   * @param {number} count the number of rows, including those that were left out
   */
  function draw(report, count) {
    const columns = columnsOf(report.by);
    if (headed !== `${report.by} ${view.sort}`) {
      headed = `${report.by} ${view.sort}`;
      const hadFocus = heading.contains(document.activeElement);
      const titles = columns.map(({ name, title }) => h("th", { class: "number", "aria-sort": name === view.sort && "descending" }, h("button", { onclick: () => choose({ sort: name }) }, title)));
      fill(heading, h("th", {}, GROUPINGS[report.by]), h("th", {}, "Load, 5 min"), titles);
      if (hadFocus) /** @type {HTMLElement | null} */ (heading.querySelector("[aria-sort] button"))?.focus();
    }
    const line = (/** @type {TopRow} */ row) => {
      const cells = columns.map(({ of, write }) => {
        const value = of(row);
        return h("td", { class: value ? "number" : "number soft" }, value === null ? "–" : write(value));
      });
      // A long prefix wraps after a slash.
      const name = row.name.split(/(?<=.\/)/).map((part) => [escapedName(part), h("wbr")]);
      const canOpen = report.by === "prefix" && row.kind === "named";
      const label = canOpen ? h("button", { title: "Show its children", onclick: () => choose({ by: "namespace", filter: row.name }) }, name) : name;
      return h("tr", { class: row.kind }, h("td", { class: row.kind === "named" ? "mono" : "soft" }, label), h("td", {}, sparkline(row.load_history ?? [])), cells);
    };
    const focused = body.contains(document.activeElement) ? document.activeElement?.textContent : null;
    fill(body, [...report.rows, report.total].map(line));
    [...body.querySelectorAll("button")].find((button) => button.textContent === focused)?.focus({ preventScroll: true });
    fill(graph, loadChart("Total load: a score that weights requests, writes, bytes and events by their cost", report.total.load_history ?? []));
    fill(notes, describe(report, count));
    results.hidden = report.members.length === 0;
  }

  /** @type {[HTMLButtonElement, () => boolean][]} */
  const buttons = [];
  /** @type {(label: string, change: Partial<typeof view>, isChosen: () => boolean) => HTMLElement} */
  const choice = (label, change, isChosen) => {
    const button = h("button", { onclick: () => choose(change) }, label);
    buttons.push([button, isChosen]);
    return button;
  };
  fill(
    choices,
    h("h1", { class: "grow" }, "Top"),
    filter,
    h("div", { class: "row", role: "group", "aria-label": "Group by" }, h("span", { class: "soft" }, "Group by"), Object.entries(GROUPINGS).map(([by, label]) => choice(label, { by, filter: "" }, () => view.by === by))),
    h("div", { class: "row", role: "group", "aria-label": "Average over" }, h("span", { class: "soft" }, "Average over"), WINDOWS.map(([seconds, label]) => choice(label, { seconds }, () => view.seconds === seconds))),
  );
  fill(notes, h("p", { class: "soft", role: "status" }, "Loading …"));
  fill(main, h("div", { class: "stack" }, choices, notes, results, equivalent));
  choose({});
  return () => {
    latest += 1;
    clearTimeout(timer);
  };
}

/**
 * Draws the history that the members keep.
 * @param {string} label
 * @param {number[]} loads the newest first
 */
export function loadChart(label, loads) {
  const points = loads.map((value, age) => ({ at: -age * STEP, value })).reverse();
  return chart({ label, points, minutes: (STEPS * STEP) / 60_000, write: number });
}

/**
 * Says what a report covers and what it lacks.
 * @param {TopReport} report
 * @param {number} count
 */
function describe({ seconds, members, missing, warnings, space, rows }, count) {
  const all = members.length + missing.length;
  const sentences = [
    members.length === 0 ? "No member can report." : `Traffic of the last ${seconds} s, from ${members.length} of ${all} ${all === 1 ? "member" : "members"}.`,
    space && `Space measured ${Math.floor(space.age_ms / 1_000)} s ago on ${space.member}.${space.quota_bytes ? ` The quota is ${size(space.quota_bytes)}.` : ""}`,
    count > rows.length && `Showing ${rows.length} of ${count} rows.`,
  ];
  const problems = [...missing.map(({ member, reason }) => `Not included: ${member}: ${reason}`), ...warnings];
  return [h("p", { class: "soft" }, sentences.filter(Boolean).join(" ")), problems.map((text) => h("p", { class: "problem breaks" }, text))];
}

/**
 * Draws a row's load as one bar per step, scaled to the row's own peak.
 * @param {number[]} loads the newest first
 */
function sparkline(loads) {
  const peak = Math.max(0, ...loads);
  if (peak === 0) return null;
  const bars = loads.map((load, age) => (load > 0 ? `M${STEPS - age - 0.5} 10v${-Math.max(0.5, (10 * load) / peak).toFixed(1)}` : ""));
  const label = `Peak load score: ${number(peak)}`;
  return svg("svg", { class: "sparkline", viewBox: `0 0 ${STEPS} 10`, preserveAspectRatio: "none", role: "img" }, svg("title", {}, label), svg("path", { d: bars.join("") }));
}
