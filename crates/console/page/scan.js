// Runs a long scan in batches, with a progress bar and a Stop button.

import { count } from "./bytes.js";
import { call } from "./calls.js";
import { fill, h } from "./dom.js";
import { message } from "./session.js";

/** @import { Span } from "./types.d.ts" */

/**
 * Returns the number of keys in all these ranges, or null if a range cannot be counted.
 * @param {Span[]} spans
 * @param {string} revision
 */
export async function countKeys(spans, revision) {
  /** @type {{ counts: (number | null)[] }} */
  const { counts } = await call("counts", { spans, revision });
  return counts.reduce((sum, keys) => (sum === null || keys === null ? null : sum + keys), 0);
}

/**
 * @template T
 * @param {object} options
 * @param {Span[]} options.spans
 * @param {(span: Span, after: any, signal: AbortSignal) => Promise<T & { next: any }>} options.ask fetches the batch after a cursor; `next` is null in a range's last batch
 * @param {(piece: T) => number} options.take shows a batch, and returns the number of keys that it covered
 * @param {number | null} options.total
 * @returns {{ node: HTMLElement, stop: () => void, done: Promise<boolean> }} `done` resolves to whether the scan completed
 */
export function scan({ spans, ask, take, total }) {
  const stopping = new AbortController();
  const bar = h("progress", { max: total || 1, "aria-label": "Keys read" });
  const text = h("span", { class: "soft", role: "status" });
  const button = h("button", { onclick: () => stopping.abort() }, "Stop");
  const node = h("div", { class: "row scan", "aria-busy": "true" }, bar, text, button);

  async function run() {
    let read = 0;
    let isWhole = false;
    const of = total ? ` of ${count(total)}` : "";
    try {
      for (const span of spans) {
        let after = null;
        do {
          const piece = /** @type {T & { next: any }} */ (await ask(span, after, stopping.signal));
          stopping.signal.throwIfAborted();
          read += take(piece);
          after = piece.next;
          bar.value = read;
          fill(text, `${count(read)}${of} keys`);
        } while (after !== null);
      }
      isWhole = !stopping.signal.aborted;
      fill(text, isWhole ? `All ${count(read)} keys read.` : `Stopped after ${count(read)}${of} keys.`);
    } catch (error) {
      text.classList.toggle("problem", !stopping.signal.aborted);
      fill(text, stopping.signal.aborted ? `Stopped after ${count(read)}${of} keys.` : `Failed after ${count(read)} keys: ${message(error)}`);
    }
    bar.hidden = true;
    button.hidden = true;
    node.ariaBusy = null;
    return isWhole;
  }
  return { node, stop: () => stopping.abort(), done: run() };
}
