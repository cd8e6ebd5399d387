// The history of a key: its earlier versions, their diffs, and restoring one of them.

import { archiveSearch } from "./archive.js";
import { count, size } from "./bytes.js";
import { Refusal, call } from "./calls.js";
import { command, keyWords } from "./command.js";
import { differences } from "./differences.js";
import { notify } from "./dialogs.js";
import { h } from "./dom.js";
import { proposeRestore } from "./proposals.js";
import { load, notifyOnError } from "./session.js";
import { mayWrite, only } from "./spans.js";
import { valueView } from "./value.js";

/** @import { Changes, Entry, History, Version } from "./types.d.ts" */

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
    void load(detail, async () => {
      const chosen = await read(version.at);
      if (!chosen) return h("p", {}, "This version is no longer available.");
      if (chosen.value === null) return h("p", { class: "note" }, "The value is hidden. Go back to the value and reveal it first.");

      const old = await readPrevious(version);
      const canRestore = version.revision !== entry.revision && mayWrite(only(key));
      return [
        old && h("h3", {}, `Changes in version ${count(version.version)}`),
        old && (old.value === null ? h("p", { class: "note" }, "The previous value is hidden.") : differences(old.shown ?? old.value, chosen.shown ?? chosen.value)),
        canRestore && h("div", { class: "row" }, h("button", { onclick: () => void notifyOnError(restore(version)) }, "Restore this version")),
        h("h3", {}, `Value of version ${count(version.version)}`),
        valueView(chosen),
        command("get", `--rev=${version.at}`, ...keyWords(key)),
      ];
    });
  }

  /** Returns null if the version created the key, or if its predecessor is compacted. @param {Version} version */
  async function readPrevious({ version, revision }) {
    try {
      return version === "1" ? null : await read(previous(revision));
    } catch (error) {
      if (error instanceof Refusal && error.code === "compacted") return null;
      throw error;
    }
  }

  /** @param {Version} version */
  async function restore(version) {
    const outcome = await proposeRestore({ key, revision: version.at, replaced: entry });
    if (!outcome) return;

    if (outcome.conflict) notify("Nothing was restored: the key has changed since you read it.", "bad");
    else notify("Restored.");
    done();
  }

  /**
   * Ends the list with a button that continues it.
   * @param {string} label
   * @param {() => Promise<void>} work
   */
  function offer(label, work) {
    const button = h("button", {}, label);
    const item = h("li", {}, button);
    button.addEventListener("click", async () => {
      button.disabled = true;
      await notifyOnError(work().then(() => item.remove()));
      button.disabled = false;
    });
    list.append(item);
  }

  /** @param {string} text */
  const remark = (text) => list.append(h("li", { class: "soft" }, text));

  /**
   * Continues with the versions from before the key's last deletion. This scans the cluster's history, so it is done only on request.
   * @param {string} created the revision at which the key was created
   */
  async function lookBefore(created) {
    /** @type {Changes} */
    const { changes, compacted } = await call("changes", { span: only(key), revision: previous(created), back: created, deletions: true });
    const [deletion] = changes;
    if (!deletion) return remark(compacted ? "None found. Older history has been compacted." : "The key did not exist before.");

    remark(`Deleted at revision ${count(deletion.revision)}.`);
    await more(previous(deletion.revision));
  }

  /** @param {string} revision */
  async function more(revision) {
    /** @type {History} */
    const page = await call("history", { key, revision });
    const first = versions.length;
    versions.push(...page.versions);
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
    const oldest = page.versions.at(-1);
    if (next) offer("Load earlier versions", () => more(next));
    else if (page.end === "created" && oldest) {
      remark(`Created at revision ${count(oldest.revision)}.`);
      offer("Look for earlier versions", () => lookBefore(oldest.revision));
    } else if (page.end === "compacted") remark("Earlier versions have been compacted.");
  }

  await more(now);
  // No version was found. The revision at which the key was opened may have been compacted since, so try again from the
  // latest revision ("0").
  if (versions.length === 0) {
    list.replaceChildren();
    await more("0");
  }
  if (versions.length > 0) choose(0);

  const archive = archiveSearch(() => ({ key, reveal }));
  return [h("div", { class: "row" }, h("h2", { class: "grow" }, "History"), h("button", { onclick: done }, "Back to the value")), h("div", { class: "history" }, list, detail), archive];
}

/** @param {string} revision */
const previous = (revision) => String(BigInt(revision) - 1n);
