// The view "Changes": past and live changes under a prefix. Deleted keys can be restored here.

import { archiveSearch } from "./archive.js";
import { count, identified, identity, size } from "./bytes.js";
import { call } from "./calls.js";
import { command, copied, line, spanWords } from "./command.js";
import { notify } from "./dialogs.js";
import { fill, h, throttled } from "./dom.js";
import { watch } from "./live.js";
import { name, plainName } from "./names.js";
import { proposeRestore } from "./proposals.js";
import { load, notifyOnError } from "./session.js";
import { mayWrite, nothingReadable, only, readable } from "./spans.js";

/** @import { Change, Changes, MassDeletion, Octets, Span, Watched } from "./types.d.ts" */

/** The maximum number of changes shown. */
const MAX_RESULTS = 1_000;
/** In a live update, a revision with this many deletions is a mass deletion. */
const MASS_DELETION_KEYS = 20;
const MAX_LIVE_MASS_DELETIONS = 100;

/**
 * @param {HTMLElement} main
 * @param {string} place
 */
export function changes(main, place) {
  const key = identified(place);
  // An input field drops line breaks.
  const isText = typeof key === "string" && !/[\r\n]/.test(key);
  const prefix = h("input", { class: "mono", value: isText ? key : plainName(key), placeholder: "All keys", "aria-label": "Prefix", spellcheck: "false", readonly: !isText });
  const back = h("select", { "aria-label": "History" }, [1_000, 10_000, 100_000].map((revisions) => h("option", { value: revisions }, `last ${count(revisions)} revisions`)));
  if (place) back.value = "10000";
  const deletions = h("input", { type: "checkbox", onchange: () => void filter() });
  const live = h("button", { type: "button", "aria-pressed": "false", onclick: () => follow() }, "Live");
  const note = h("p", { class: "soft", role: "status" });
  const list = h("tbody");
  const result = h("div", { class: "stack" });
  /** The listed changes, newest first. @type {Change[]} */
  let known = [];
  /** @type {MassDeletion[]} */
  let masses = [];
  /** The mass deletions whose keys are listed. @type {Set<string>} */
  const expanded = new Set();
  let revision = "0";
  /** The listed ranges, each with the last revision that has been read. @type {{ span: Span, revision: string }[]} */
  let sources = [];
  /** The status line that describes the list. */
  let about = "";
  /** @type {(() => void) | null} */
  let stop = null;

  const drawSoon = throttled(draw);
  function draw() {
    const collapsed = masses.filter((mass) => !expanded.has(mass.first));
    const single = known.filter((change) => !collapsed.some((mass) => includes(mass, change)));
    const rows = [...masses.map((mass) => ({ at: mass.last, row: massRow(mass) })), ...single.map((change) => ({ at: change.revision, row: row(change) }))];
    rows.sort((one, other) => Number(BigInt(other.at) - BigInt(one.at)));
    fill(list, rows.map(({ row }) => row));
    if (known.length === 0) fill(list, h("tr", {}, h("td", { class: "soft" }, deletions.checked ? "Nothing was deleted in these revisions." : "Nothing has changed in these revisions.")));
    fill(note, about);
  }

  /** Updates the status line. @param {string} text */
  const say = (text) => void fill(note, (about = text));

  /**
   * Reloads the changes after the filter has changed. Filtering the loaded list is not enough, because it holds only
   * the newest changes and may lack older deletions.
   */
  async function filter() {
    const wasLive = stop !== null;
    await read();
    if (wasLive && !live.disabled) follow();
  }

  /** @param {Change} change */
  function row(change) {
    const act = change.deleted && mayWrite(only(change.key)) && h("button", { onclick: () => void notifyOnError(restore(change)) }, "Restore");
    return h(
      "tr",
      {},
      h("td", { class: "number soft" }, count(change.revision)),
      h("td", {}, h("span", { class: `tag ${change.deleted ? "bad" : change.version === "1" ? "good" : ""}` }, change.deleted ? "deleted" : change.version === "1" ? "created" : "changed")),
      h("td", { class: "grow alone" }, h("a", { class: "mono", href: `#keys/${encodeURIComponent(identity(change.key))}` }, name(change.key))),
      h("td", { class: "number soft" }, change.deleted ? act : size(change.size)),
    );
  }

  /** @param {MassDeletion} mass */
  function massRow(mass) {
    const isOneRequest = mass.first === mass.last;
    const keys = mass.prefix === "" ? ["--all-keys"] : ["--prefix", mass.prefix];
    // A run can include unrelated deletions, which a search tells apart.
    const revisions = isOneRequest ? ["--deletes-only", `--revisions=${mass.first}`] : [];
    const summary = `${mass.atLeast ? "At least " : ""}${count(mass.count)} keys${isOneRequest ? "" : ` since revision ${count(mass.first)}`}.`;
    const toggle = () => {
      if (!expanded.delete(mass.first)) expanded.add(mass.first);
      draw();
    };
    return h(
      "tr",
      {},
      h("td", { class: "number soft" }, count(mass.last)),
      h("td", {}, h("span", { class: "tag bad" }, "deleted")),
      h("td", { class: "grow alone" }, h("p", {}, summary, " To preview an undo:"), command("undo", ...keys, ...revisions, "--dry-run")),
      h("td", { class: "number" }, known.some((change) => includes(mass, change)) && h("button", { onclick: toggle }, expanded.has(mass.first) ? "Hide keys" : "List keys")),
    );
  }

  /** @param {Change} change */
  async function restore({ key, revision }) {
    const outcome = await proposeRestore({ key, revision: String(BigInt(revision) - 1n), replaced: null });
    if (!outcome) return;
    if (outcome.conflict) return notify("Nothing was restored, because the key has been created again.", "bad");

    notify("Restored the key with its last value.");
    if (!stop) void read();
  }

  function read() {
    end();
    live.disabled = true;
    return load(result, async (isLatest) => {
      const spans = readable(isText ? prefix.value : key);
      if (spans.length === 0) return h("p", { class: "note" }, nothingReadable());

      const now = await call("now");
      /** @type {Changes[]} */
      const answers = await Promise.all(spans.map((span) => call("changes", { span, revision: now.revision, back: back.value, deletions: deletions.checked })));
      // A newer request has superseded this one.
      if (!isLatest()) return [];

      revision = now.revision;
      sources = spans.map((span) => ({ span, revision }));
      known = newest(answers.flatMap((answer) => answer.changes));
      masses = answers.flatMap((answer) => answer.massDeletions ?? []);

      const total = answers.reduce((sum, answer) => sum + answer.count, 0);
      const from = answers.map((answer) => answer.from).reduce(later);
      const left = total > known.length ? ` The newest ${count(known.length)} of ${count(total)} are shown.` : "";
      about = `From revision ${count(from)} to ${count(revision)}.${left}${answers.some((answer) => answer.compacted) ? " Earlier revisions have been compacted." : ""}`;
      draw();
      live.disabled = false;

      const commands = spans.map((span) => line(["watch", `--rev=${from}`, ...spanWords(span)]));
      return [note, h("div", { class: "card table" }, h("table", { class: "changes folds" }, list)), copied(commands.join("\n"))];
    });
  }

  function end() {
    stop?.();
    stop = null;
    live.setAttribute("aria-pressed", "false");
  }

  function follow() {
    if (stop) {
      end();
      about = `Up to revision ${count(revision)}.`;
      return drawSoon();
    }
    live.setAttribute("aria-pressed", "true");
    const stops = sources.map((source, place) => watch(`changes-${place}`, source.span, source.revision, (update) => hear(source, update)));
    stop = () => stops.forEach((stop) => stop());
    say("Live: changes appear as they happen.");
  }

  /**
   * @param {(typeof sources)[0]} source
   * @param {Watched} update
   */
  function hear(source, { changes = [], leftOut, ended }) {
    if (ended) {
      end();
      return say(`Live updates stopped: ${ended}`);
    }

    source.revision = changes.at(-1)?.revision ?? source.revision;
    revision = later(revision, source.revision);
    // Apply the "Deletions only" filter before the list is cut to `MAX_RESULTS`. Otherwise puts would push deletions
    // out of the list.
    const wanted = deletions.checked ? changes.filter((change) => change.deleted) : changes;
    known = newest([...wanted.toReversed(), ...known]);
    masses = [...masses, ...massDeletions(changes, source.span.prefix ? source.span.from : "", Boolean(leftOut))].slice(-MAX_LIVE_MASS_DELETIONS);
    about = `Live: up to revision ${count(revision)}.${leftOut ? ` ${count(leftOut)} changes arrived too fast to be shown.` : ""}`;
    drawSoon();
  }

  const form = h("form", { class: "card row" }, h("label", { class: "grow wide-field" }, "Prefix", prefix), h("label", {}, "History", back), h("label", { class: "check" }, deletions, "Deletions only"), h("button", { class: "main" }, "Show"), live);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    void read();
  });
  const archive = archiveSearch(() => ({ key: isText ? prefix.value : key, prefix: true, deletions: deletions.checked }));
  fill(main, h("div", { class: "stack wide" }, form, archive, result));
  void read();
  return end;
}

/** @type {(one: string, other: string) => string} */
const later = (one, other) => (BigInt(one) > BigInt(other) ? one : other);

/** @param {Change[]} changes */
function newest(changes) {
  return changes.toSorted((one, other) => Number(BigInt(other.revision) - BigInt(one.revision))).slice(0, MAX_RESULTS);
}

/**
 * @param {MassDeletion} mass
 * @param {Change} change
 */
function includes({ first, last }, { deleted, revision }) {
  return deleted && BigInt(first) <= BigInt(revision) && BigInt(revision) <= BigInt(last);
}

/**
 * Finds the mass deletions in a live update.
 * @param {Change[]} changes
 * @param {Octets} prefix
 * @param {boolean} atLeast whether the update lacks some changes
 * @returns {MassDeletion[]}
 */
function massDeletions(changes, prefix, atLeast) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const { deleted, revision } of changes) {
    if (deleted) counts.set(revision, (counts.get(revision) ?? 0) + 1);
  }
  const all = Array.from(counts, ([revision, count]) => ({ first: revision, last: revision, count, prefix, atLeast }));
  return all.filter((mass) => mass.count >= MASS_DELETION_KEYS);
}
