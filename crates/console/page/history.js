// The history of a key: its earlier versions, their diffs, and restoring one of them.

import { archiveSearch } from "./archive.js";
import { count, size } from "./bytes.js";
import { call } from "./calls.js";
import { command, copied, keyWords, restoreLine } from "./command.js";
import { differences } from "./differences.js";
import { ask, notify } from "./dialogs.js";
import { h } from "./dom.js";
import { unchecked } from "./editor.js";
import { facts, load, notifyOnError } from "./session.js";

/** @import { Entry, History, Version } from "./types.d.ts" */

/**
 * @param {Entry} entry
 * @param {string} now the revision at which it was read
 * @param {boolean} reveal whether the user has asked to see a Secret's value
 * @param {() => void} done shows the key again
 */
export async function history(entry, now, reveal, done) {
  const { key } = entry;
  const read = async (/** @type {string} */ revision) => /** @type {Entry | null} */ ((await call("get", { key, revision, reveal })).entry);
  const list = h("ol", { class: "versions" });
  const detail = h("div", { class: "grow stack" });
  /** @type {Version[]} */
  const versions = [];

  /** @param {number} place */
  function choose(place) {
    [...list.querySelectorAll("button[aria-pressed]")].forEach((button, other) => button.setAttribute("aria-pressed", String(other === place)));
    const version = /** @type {Version} */ (versions[place]);
    const before = versions[place + 1];
    void load(detail, async () => {
      const now = await read(version.at);
      const old = before ? await read(before.at) : null;
      if (!now) return h("p", {}, "This version is no longer available.");
      if (now.value === null) return h("p", { class: "note" }, "The value is hidden. Go back to the value and reveal it first.");
      const isNewest = version.revision === entry.revision;
      return [
        h("h3", {}, before ? `Changes in version ${count(version.version)}` : `Version ${count(version.version)}`),
        differences(old?.shown ?? old?.value ?? "", now.shown ?? now.value),
        !isNewest && !facts().readOnly && h("div", { class: "row" }, h("button", { onclick: () => void restore(version) }, "Restore this version")),
        command("get", `--rev=${version.at}`, ...keyWords(key)),
      ];
    });
  }

  /** @param {Version} version */
  async function restore(version) {
    /** @type {{ conflict?: object }} */
    let answer = {};
    const isDone = await ask({
      title: `Restore version ${count(version.version)}?`,
      body: [h("p", {}, "The value of the selected version is written as a new version. The current value stays in the history."), unchecked(entry), copied(restoreLine(key, version.at, true))],
      action: "Restore",
      work: async () => {
        answer = await call("change/restore", { key, revision: version.at, seen: entry.revision });
      },
    });
    if (!isDone) return;
    if (answer.conflict) notify("Nothing was restored: the key has changed since you read it.", "bad");
    else notify("Restored.");
    done();
  }

  /** @param {string} revision */
  async function more(revision) {
    /** @type {History} */
    const page = await call("history", { key, revision });
    const first = versions.length;
    versions.push(...page.versions);
    list.lastElementChild?.matches(".more") && list.lastElementChild.remove();
    page.versions.forEach((version, place) =>
      list.append(
        h(
          "li",
          {},
          h(
            "button",
            { "aria-pressed": "false", onclick: () => choose(first + place) },
            h("strong", {}, `Version ${count(version.version)}`),
            h("span", { class: "soft" }, `revision ${count(version.revision)} · ${size(version.size)}`),
          ),
        ),
      ),
    );
    const { next } = page;
    if (next) list.append(h("li", { class: "more" }, h("button", { onclick: () => void notifyOnError(more(next)) }, "Load earlier versions")));
    else {
      const end = page.end === "compacted" ? "Earlier versions have been compacted." : "This is the first version.";
      list.append(h("li", { class: "soft more" }, end));
    }
  }

  await more(now);
  // No version was found. The revision at which the key was opened may have been compacted since, so try again from the
  // latest revision ("0").
  if (versions.length === 0) await more("0");
  if (versions.length > 0) choose(0);

  const archive = archiveSearch(() => ({ key, reveal }));
  return [h("div", { class: "row" }, h("h2", { class: "grow" }, "History"), h("button", { onclick: done }, "Back to the value")), h("div", { class: "history" }, list, detail), archive];
}
