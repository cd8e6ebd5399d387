// "Search the archive": the changes in the backup archive, with their times, users and diffs.

import { count } from "./bytes.js";
import { call } from "./calls.js";
import { command } from "./command.js";
import { differences } from "./differences.js";
import { fill, h } from "./dom.js";
import { escapedName, name } from "./names.js";
import { facts, message, notifyOnError } from "./session.js";

/** @import { ArchiveFound, ArchiveQuery, ArchiveRow } from "./types.d.ts" */

/**
 * Renders the search, if the console has an archive.
 * @param {() => ArchiveQuery} query returns what the view has selected
 */
export function archiveSearch(query) {
  if (!facts().archive) return null;

  const start = h("button", { onclick: () => void search(false) }, "Search the archive");
  const result = h("div", { class: "stack" });

  /** @param {boolean} everything */
  async function search(everything) {
    start.disabled = true;
    try {
      const { id } = await call("archive/start", { ...query(), everything });
      const cancel = () => notifyOnError(call("archive/cancel", { id }));
      const status = h("span", { class: "soft", role: "status" }, "Searching …");
      fill(result, h("div", { class: "row" }, status, h("button", { onclick: () => void cancel() }, "Cancel")));

      while (result.isConnected) {
        /** @type {{ percent: number, found: ArchiveFound | null }} */
        const { percent, found } = await call("archive/poll", { id });
        if (found) return void fill(result, findings(found, () => void search(true)));
        fill(status, `Searching … ${percent}% of this backup and its changes`);
      }
      await cancel();
    } catch (error) {
      fill(result, h("p", { class: "note", role: "alert" }, message(error)));
    } finally {
      start.disabled = false;
    }
  }

  const hint = h("span", { class: "soft" }, "The backup archive also has compacted revisions, with their times and users.");
  return h("section", { class: "card stack", "aria-label": "Archive" }, h("div", { class: "row" }, start, hint), result);
}

/**
 * @param {ArchiveFound} found
 * @param {() => void} searchEverything
 */
function findings(found, searchEverything) {
  const searched = BigInt(found.from) <= BigInt(found.to) ? `Searched revisions ${count(found.from)} to ${count(found.to)}.` : "";
  const shown = found.count > found.rows.length ? ` The newest ${count(found.rows.length)} of ${count(found.count)} are shown.` : "";
  const heading = h("tr", {}, ["Time (UTC)", "Revision", "User", "Change"].map((title) => h("th", {}, title)));

  return [
    h("p", { class: "soft", role: "status" }, searched, found.until !== null && ` The archive ends at ${found.until} UTC.`, found.problems.length === 0 && " No gaps.", found.count === 0 ? " No matching changes were found." : shown),
    found.problems.map((problem) => h("p", { class: "note" }, `Incomplete: ${problem}.`)),
    found.rows.length > 0 && h("div", { class: "table" }, h("table", { class: "archived" }, h("thead", {}, heading), h("tbody", {}, found.rows.map(row)))),
    found.hasEarlier && h("div", { class: "row" }, h("button", { onclick: searchEverything }, "Search the whole archive")),
    found.suggestions.map((flags) => (typeof flags === "string" ? h("p", { class: "note" }, flags) : [h("p", {}, "To preview an undo:"), command("undo", ...flags, "--dry-run")])),
  ];
}

/** @param {ArchiveRow} archived */
function row(archived) {
  const diffs = h("div", { class: "stack" });
  const details = h("details", {}, h("summary", {}, escapedName(archived.summary)), diffs);
  details.addEventListener("toggle", () => fill(diffs, changes(archived)), { once: true });

  const user = archived.user === null ? "unknown" : name(archived.user);
  return h("tr", {}, h("td", {}, archived.time), h("td", { class: "soft" }, archived.revisions), h("td", {}, user), h("td", { class: "grow" }, details));
}

/** @param {ArchiveRow} archived */
function changes(archived) {
  const omitted = archived.count - archived.changes.length;
  return [
    archived.changes.map(({ key, isText, before, after }) => [
      h("p", { class: "mono" }, name(key)),
      isText ? differences(before, after) : h("p", { class: "soft" }, `Before: ${before || "absent"}. After: ${after || "absent"}.`),
    ]),
    omitted > 0 && h("p", { class: "soft" }, `To see the other ${count(omitted)}, run etcdutl backup history with --diff.`),
  ];
}
