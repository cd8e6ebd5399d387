// The changes to keys that the user confirms in a dialog.
//
// Each function takes one description of a change. It makes the dialog's text, the etcdctl command and the request from
// that description alone, so they cannot disagree.

import { count } from "./bytes.js";
import { call } from "./calls.js";
import { command, copied, follows, keyWords, putCommand, renameCommand, restoreLine, spanWords } from "./command.js";
import { ask } from "./dialogs.js";
import { differences } from "./differences.js";
import { h } from "./dom.js";
import { name } from "./names.js";
import { inWords } from "./spans.js";

/** @import { Entry, Octets, Span } from "./types.d.ts" */

/** The response to a conditional change. A conflict has the key's current state. @typedef {{ conflict?: { entry: Entry | null } }} Outcome */

/**
 * Writes a key. Like the other functions, it returns null if the user cancels.
 * @param {object} change
 * @param {Octets} change.key
 * @param {Octets} change.value
 * @param {string | null} change.lease
 * @param {Entry | null} change.replaced the version to overwrite, or null if the key must not exist
 * @returns {Promise<Outcome | null>}
 */
export function proposePut({ key, value, lease, replaced }) {
  const oldLease = replaced?.lease ?? null;
  // Naming the lease again would need write permission for all its other keys.
  const keepsLease = replaced !== null && lease === oldLease;
  const body = [
    keyLine(key),
    replaced && (replaced.value === null ? h("p", { class: "note" }, "The current value is hidden.") : differences(replaced.value, value)),
    oldLease && !keepsLease && h("p", { class: "note warn" }, "The key is detached from lease ", h("code", {}, oldLease), lease ? "." : ", and will no longer expire."),
    leaseLine(lease),
    replaced && kubernetesWarning(replaced),
    putCommand(key, value, lease),
  ];

  const question = replaced ? { title: "Replace the value of this key?", action: "Save" } : { title: "Create this key?", action: "Create" };
  return propose({ ...question, body }, "put", () => ({ key, value, seen: replaced?.revision ?? "0", lease: keepsLease ? null : (lease ?? "0") }));
}

/**
 * Writes an old version of a key again. Fails before the dialog if that version cannot be restored.
 * @param {object} change
 * @param {Octets} change.key
 * @param {string} change.revision the revision at which to read the old version
 * @param {Entry | null} change.replaced
 * @returns {Promise<Outcome | null>}
 */
export async function proposeRestore({ key, revision, replaced }) {
  const input = { key, revision, seen: replaced?.revision ?? "0" };
  /** @type {{ lease: string | null }} */
  const { lease } = await call("restorable", input);

  const body = [
    keyLine(key),
    h("p", {}, `The key gets the value that it had at revision ${count(revision)}.`, replaced && " The current value stays in the history."),
    leaseLine(lease),
    replaced && kubernetesWarning(replaced),
    copied(restoreLine(key, revision, lease)),
  ];
  return propose({ title: replaced ? "Restore this version?" : "Restore this key?", body, action: "Restore" }, "restore", () => input);
}

/**
 * Asks for a new name, renames the key, and returns the name.
 * @param {Entry} entry
 */
export async function proposeRename(entry) {
  const { key, revision, lease } = entry;
  const to = h("input", { class: "mono", value: typeof key === "string" ? key : "", required: true, autocomplete: "off", spellcheck: "false" });
  const result = () => h("div", { class: "stack" }, keyLine(to.value), lease && h("p", {}, "The key keeps its lease."), renameCommand(entry, to.value));

  let sent = "";
  const body = [keyLine(key), h("label", {}, "New name", to), follows([to], result)];
  const answer = await propose({ title: "Rename this key?", body, action: "Rename" }, "rename", () => ({ key, to: (sent = to.value), seen: revision }));
  return answer ? sent : null;
}

/**
 * @param {Entry} entry
 * @returns {Promise<Outcome | null>}
 */
export function proposeDelete(entry) {
  const { key, revision } = entry;
  const body = [keyLine(key), kubernetesWarning(entry), command("del", ...keyWords(key))];
  return propose({ title: "Delete this key?", body, action: "Delete", danger: true }, "delete", () => ({ key, seen: revision }));
}

/**
 * @param {{ span: Span, keys: number }} change `keys` is the number of keys in the range
 * @returns {Promise<{ deleted: number } | null>}
 */
export function proposeDeleteSpan({ span, keys }) {
  const title = `Delete ${count(keys)} ${keys === 1 ? "key" : "keys"}?`;
  const body = [h("p", {}, "This deletes ", inWords(span), "."), command("del", ...spanWords(span))];
  return propose({ title, body, action: "Delete", danger: true, typed: `delete ${keys}` }, "delete-span", () => ({ span, count: keys }));
}

/**
 * Shows the dialog, makes the call `change/NAME` if the user confirms, and returns its response.
 * @param {Omit<Parameters<typeof ask>[0], "work">} question
 * @param {string} change
 * @param {() => object} input
 * @returns {Promise<any>}
 */
async function propose(question, change, input) {
  let answer = null;
  await ask({ ...question, work: async () => void (answer = await call(`change/${change}`, input())) });
  return answer;
}

/** @param {Octets} key */
const keyLine = (key) => h("p", { class: "mono" }, name(key));

/** @param {string | null} lease */
const leaseLine = (lease) => lease && h("p", {}, "The key is deleted when lease ", h("code", {}, lease), " expires.");

/** @param {Entry} entry */
function kubernetesWarning({ kind }) {
  return (kind.kubernetes || kind.encrypted) && h("p", { class: "note warn" }, "This is a Kubernetes object. Changing it here bypasses the API server's validation. Use kubectl if you can.");
}
