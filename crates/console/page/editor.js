// The value editor. A value is edited as text only if a textarea preserves it exactly, and otherwise in hexadecimal.

import { HIDDEN, fromBytes, revealed, size, toBytes } from "./bytes.js";
import { differences } from "./differences.js";
import { ask, notify } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { check, guess } from "./formats.js";
import { shortcut } from "./keyboard.js";
import { proposePut } from "./proposals.js";
import { message } from "./session.js";

/** @import { Entry, Octets } from "./types.d.ts" */
/** @import { Format } from "./formats.js" */

/** The control characters that a textarea does not preserve: all except tabs and line breaks. */
const NOT_PRESERVED = /[\u0000-\u0008\u000b\u000c\u000e-\u001f]/;
/** The number of lines with invisible characters that are listed under the text. */
const LISTED_LINES = 5;
/** The number of characters that are shown before the first invisible one of a line, and in all. */
const [LEAD, EXCERPT] = [30, 100];
/** The debounce delay for syntax checks, in ms. */
const PAUSE = 300;

/**
 * Chooses how to edit a value: as text if its line endings are uniform, and otherwise in hexadecimal.
 * @param {Octets} value
 */
function form(value) {
  if (typeof value === "string" && !NOT_PRESERVED.test(value)) {
    const ends = new Set(value.match(/\r\n|\r|\n/g));
    const [end] = ends;
    if (ends.size === 0 || (ends.size === 1 && end !== "\r")) {
      return {
        isText: true,
        text: value.replaceAll("\r\n", "\n"),
        read: (/** @type {string} */ text) => (end === "\r\n" ? text.replaceAll("\n", "\r\n") : text),
      };
    }
  }
  const digits = Array.from(toBytes(value), (byte) => byte.toString(16).padStart(2, "0"));
  const lines = digits.map((digit, place) => digit + (place % 32 === 31 ? "\n" : " "));
  return { isText: false, text: lines.join("").trim(), read: unhex };
}

/**
 * Lists the lines that have invisible characters, because a textarea cannot show them.
 * @param {string} text
 */
function hiddenCharacters(text) {
  const found = text.split("\n").flatMap((line, place) => {
    const first = line.search(HIDDEN);
    const start = Math.max(0, first - LEAD);
    return first < 0 ? [] : [{ number: place + 1, excerpt: line.slice(start, start + EXCERPT) }];
  });
  if (found.length === 0) return null;

  return h(
    "div",
    { class: "note warn breaks" },
    h("p", {}, "The value has invisible characters, which can change how the text above appears. They are saved unless you delete them."),
    found.slice(0, LISTED_LINES).map(({ number, excerpt }) => h("p", {}, `Line ${number}: `, h("span", { class: "mono" }, revealed(excerpt)))),
    found.length > LISTED_LINES && h("p", {}, `Further lines with such characters: ${found.length - LISTED_LINES}.`),
  );
}

/**
 * @param {string} text
 * @returns {Octets}
 */
function unhex(text) {
  const digits = text.replaceAll(/\s/g, "");
  if (/[^0-9a-f]/i.test(digits) || digits.length % 2 !== 0) throw new Error("Enter each byte as two hexadecimal digits (0-9, a-f).");
  return fromBytes(Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16)));
}

/**
 * @param {object} options
 * @param {Entry} [options.entry] the key to edit; if omitted, a new key is created
 * @param {string} [options.start] the initial name of a new key
 * @param {(key: Octets) => void} options.done
 * @param {() => void} options.cancel
 * @param {(end: () => void) => void} options.until receives a function that removes the editor's shortcuts
 * @returns {{ node: HTMLElement, isChanged: () => boolean }}
 */
export function editor({ entry, start = "", done, cancel, until }) {
  const { isText, text, read } = form(entry?.value ?? "");
  const key = h("input", { class: "mono", value: start, spellcheck: "false", autocomplete: "off", placeholder: "/app/config" });
  const area = h("textarea", { class: "editor", spellcheck: "false", "aria-label": "Value", rows: 16 });
  area.value = text;
  const format = h("select", { "aria-label": "Format" }, ["text", "json", "yaml", "toml"].map((name) => h("option", { value: name }, { text: "Text", json: "JSON", yaml: "YAML", toml: "TOML" }[name] ?? "")));
  format.value = isText ? guess(text) : "text";
  const verdict = h("span", { class: "grow", role: "status" });
  const tidy = h("button", { type: "button", hidden: true }, "Format");
  const lease = h("input", { class: "mono", "aria-label": "Lease", placeholder: "none", value: entry?.lease ?? "", size: 18, spellcheck: "false" });
  const invisible = h("div", { class: "contents" }, hiddenCharacters(text));
  const conflict = h("div", { class: "contents" });
  const place = h("div", { class: "body stack" });

  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  let asked = 0;
  const examine = () => {
    clearTimeout(timer);
    timer = setTimeout(async () => {
      fill(invisible, hiddenCharacters(area.value));
      const mine = (asked += 1);
      const kind = /** @type {Format} */ (format.value);
      const { problem, formatted } = await check(kind, area.value).catch((error) => ({ problem: message(error), formatted: null }));
      if (mine !== asked) return;
      verdict.className = `grow ${problem ? "problem" : "soft"}`;
      fill(verdict, problem ?? (kind === "text" ? "" : `Valid ${kind.toUpperCase()}`));
      tidy.hidden = !formatted || formatted === area.value;
      tidy.onclick = () => {
        area.value = formatted ?? area.value;
        examine();
      };
    }, PAUSE);
  };
  area.addEventListener("input", examine);
  format.addEventListener("change", examine);
  examine();

  /** @param {Entry | null} replaced the stored version that the user has seen and wants to overwrite */
  async function save(replaced = entry ?? null) {
    let change;
    try {
      change = { key: entry?.key ?? key.value, value: read(area.value), lease: leaseId(lease.value), replaced };
      if (change.key === "") throw new Error("Enter a key name.");
    } catch (error) {
      return notify(message(error), "bad");
    }

    const outcome = await proposePut(change);
    if (!outcome) return;
    if (outcome.conflict) return showConflict(change, outcome.conflict.entry);

    notify(`Saved ${size(toBytes(change.value).length)}.`);
    done(change.key);
  }

  /**
   * Shows both values and lets the user choose. Only the button in this notice overwrites the other value.
   * @param {Parameters<typeof proposePut>[0]} mine
   * @param {Entry | null} theirs
   */
  function showConflict(mine, theirs) {
    const cause = mine.replaced ? `another client ${theirs ? "changed" : "deleted"} this key while you were editing it` : "a key with this name already exists";
    const notice = h(
      "div",
      { class: "note warn stack", role: "alert" },
      h("strong", {}, `Nothing was saved: ${cause}.`),
      theirs && theirs.value !== null && [h("span", {}, "Changes from the current value to yours:"), differences(theirs.value, mine.value)],
      theirs && theirs.lease !== mine.lease && h("span", {}, theirs.lease ? `The key now has lease ${theirs.lease}.` : "The key now has no lease."),
      h(
        "div",
        { class: "row" },
        h("button", { type: "button", onclick: () => void save(theirs) }, theirs ? "Overwrite with my value" : "Create it again"),
        theirs && h("button", { type: "button", onclick: () => done(mine.key) }, "Discard my changes"),
      ),
    );
    fill(conflict, notice);
    notice.scrollIntoView({ block: "nearest" });
  }
  key.addEventListener("input", () => fill(conflict));

  until(shortcut("Ctrl+s", "Save", () => void save()));
  const typed = () => [key.value, area.value, lease.value].join("\0");
  const before = typed();
  const isChanged = () => area.isConnected && typed() !== before;
  const close = async () => {
    if (!isChanged() || (await askToLeave())) cancel();
  };
  fill(
    place,
    conflict,
    !entry && h("label", {}, "Key", key),
    !isText && h("p", { class: "note" }, "This value is not plain text, so it is edited in hexadecimal to preserve every byte."),
    h("div", { class: "row" }, isText && h("span", { class: "narrow-field" }, format), verdict, tidy),
    area,
    invisible,
    h("label", { class: "row" }, "Lease", h("span", { class: "lease-field" }, lease), h("span", { class: "soft" }, "The key is deleted when the lease expires.")),
    h("div", { class: "row end" }, h("button", { type: "button", onclick: () => void close() }, "Cancel"), h("button", { type: "button", class: "main", title: "Ctrl+s", onclick: () => void save() }, entry ? "Save …" : "Create …")),
  );
  queueMicrotask(() => (entry ? area : key).focus());
  return { node: place, isChanged };
}

/**
 * Converts the content of the lease field to the form in which the server sends lease IDs.
 * @param {string} typed
 */
function leaseId(typed) {
  const digits = typed.trim().toLowerCase();
  if (!/^[0-9a-f]{0,16}$/.test(digits)) throw new Error("Enter the lease ID in hexadecimal, as shown on the Leases page.");
  return /^0*$/.test(digits) ? null : digits.padStart(16, "0");
}

/** Asks whether to discard unsaved input. */
export function askToLeave() {
  return ask({ title: "Leave without saving?", body: h("p", {}, "Your unsaved changes will be lost."), action: "Leave", danger: true });
}
