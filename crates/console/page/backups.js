// The view "Backups": one verdict for the cluster, then what each endpoint reports.

import { clock } from "./bytes.js";
import { call } from "./calls.js";
import { command } from "./command.js";
import { findingCard } from "./doctor.js";
import { fill, h } from "./dom.js";
import { load } from "./session.js";
import { verdict } from "./verdict.js";

/** @import { Backup, BackupVerdict } from "./types.d.ts" */

/** @type {Record<BackupVerdict["state"], ["good" | "warn" | "bad" | "none", string]>} */
const STATES = {
  healthy: ["good", "Healthy"],
  warning: ["warn", "Working, with warnings"],
  starting: ["warn", "Waiting for the first full backup"],
  failing: ["bad", "Failing"],
  unknown: ["warn", "Could not be confirmed"],
  off: ["none", "Not configured"],
};

/** Formats a time in UTC, as `etcdutl backup restore --to-time` accepts it. @param {number} at ms since 1970 */
const utc = (at) => new Date(at).toISOString().replace(".000Z", "Z");

/**
 * Rounds a restorable time range inwards to whole seconds, so that both displayed times are inside the range.
 * @param {{ from: number, to: number }} range
 */
function wholeSeconds(range) {
  const [from, to] = [Math.ceil(range.from / 1_000) * 1_000, Math.floor(range.to / 1_000) * 1_000];
  return from <= to ? { from, to } : range;
}

/** @param {HTMLElement} main */
export function backups(main) {
  const place = h("div", { class: "stack" });
  const reload = () =>
    void load(place, async () => {
      /** @type {{ endpoints: Backup[], verdict: BackupVerdict }} */
      const found = await call("backups");
      const headings = ["Endpoint", "Archive", "Uploaded by", "Last full backup"].map((heading) => h("th", {}, heading));
      return [
        h("p", { class: "soft" }, `Checked at ${clock()}.`),
        backupVerdict(found.verdict),
        found.verdict.findings.map(findingCard),
        h("div", { class: "card table" }, h("table", { class: "folds" }, h("thead", {}, h("tr", {}, headings)), h("tbody", {}, found.endpoints.map(row)))),
        command("backup", "status"),
      ];
    });
  fill(main, h("div", { class: "stack wide" }, h("div", { class: "row" }, h("h1", { class: "grow" }, "Backups"), h("button", { onclick: reload }, "Refresh")), place));
  reload();
}

/**
 * @param {BackupVerdict} found
 * @param {import("./dom.js").Child} [more] follows the explanation
 */
export function backupVerdict({ state, range }, more) {
  const [level, title] = STATES[state];
  const time = (/** @type {number} */ at) => h("time", { datetime: utc(at), title: new Date(at).toLocaleString() }, utc(at));
  const detail = () => {
    if (state === "off") return ["retcd members back up continuously if started with ", h("code", {}, "--backup-url"), "."];
    if (!range) return state === "starting" ? "Nothing can be restored yet." : "No restorable range is known.";
    // Promise a restore only if backups are working. After an error, the archive may no longer contain the time range
    // that the members last reported.
    const isConfirmed = state === "healthy" || state === "warning";
    const { from, to } = wholeSeconds(range);
    return [isConfirmed ? "Can restore from " : "Last reported restorable range (not confirmed): ", time(from), " to ", time(to), "."];
  };
  return verdict("Backup", level, title, h("p", {}, detail(), more));
}

/** @param {Backup} status */
function row({ endpoint, problem, archive, shipper, full }) {
  const cells = problem
    ? h("td", { class: "problem alone", colspan: 3 }, problem)
    : [h("td", { class: "mono alone" }, archive), h("td", { class: "alone", "data-title": "Uploaded by" }, shipper || "no member yet"), h("td", { class: "alone", "data-title": "Last full backup" }, full > 0 ? utc(full) : "not reported")];
  return h("tr", {}, h("td", { class: "mono endpoint" }, endpoint), cells);
}
