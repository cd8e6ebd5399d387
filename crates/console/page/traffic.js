// The overview's charts of the whole cluster. The members keep a history only of their load, so the other charts cover the
// time since the page was opened.

import { perSecond } from "./bytes.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { loadChart } from "./top.js";

/** @import { Overview, OverviewFigures, TopReport } from "./types.d.ts" */

/** The time axis grows through these lengths as samples accumulate. */
const MINUTES = [1, 5, 15];
const KEPT_MS = Math.max(...MINUTES) * 60_000;
/** The names of the rows of `etcdctl top --by=call` that can change keys. */
const WRITING_CALLS = ["KV.Put", "KV.DeleteRange", "KV.Txn"];

/** @typedef {{ at: number, members: Map<string, OverviewFigures> }} Sample */

/** They are kept when the user switches views. @type {Sample[]} */
let samples = [];
/** @type {string | null} */
let clusterId = null;

/** Adds a sample, and returns how many there are. @param {Overview} found */
export function record({ id, members }) {
  if (id !== null && id !== clusterId) [samples, clusterId] = [[], id];

  const at = Date.now();
  const figures = new Map(members.flatMap(({ id, figures }) => (figures ? [[id, figures]] : [])));
  samples = [...samples.filter((sample) => sample.at >= at - KEPT_MS), { at, members: figures }];
  return samples.length;
}

/**
 * Returns the increase of a counter. It is NaN if the counter is unknown, or if the member has restarted.
 * @param {number | null | undefined} before
 * @param {number | null} after
 */
function increase(before, after) {
  const difference = (after ?? NaN) - (before ?? NaN);
  return difference >= 0 ? difference : NaN;
}

/**
 * Returns one point per sample, combined from the members that have a value.
 * @param {(now: OverviewFigures, before: OverviewFigures | undefined, seconds: number) => number} measure
 * @param {(...values: number[]) => number} combine
 */
function points(measure, combine) {
  return samples.map(({ at, members }, place) => {
    const earlier = samples[place - 1];
    const seconds = (at - (earlier?.at ?? NaN)) / 1_000;
    const values = [...members].map(([id, figures]) => measure(figures, earlier?.members.get(id), seconds)).filter(Number.isFinite);
    return { at, value: values.length > 0 ? combine(...values) : null };
  });
}

/** Every member applies every write, so the newest revision counts for the cluster. */
function writeRates() {
  const newest = (/** @type {Sample | undefined} */ sample) => Math.max(...Array.from(sample?.members.values() ?? [], ({ revision }) => Number(revision)));
  return samples.map((sample, place) => {
    const earlier = samples[place - 1];
    const rate = (increase(newest(earlier), newest(sample)) * 1_000) / (sample.at - (earlier?.at ?? NaN));
    return { at: sample.at, value: Number.isFinite(rate) ? rate : null };
  });
}

const sum = (/** @type {number[]} */ ...values) => values.reduce((total, value) => total + value, 0);
const milliseconds = (/** @type {number} */ value) => `${value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 })} ms`;

/** @param {TopReport} report grouped by call */
export function loadCharts({ total, rows, missing }) {
  const all = total.load_history ?? [];
  const writing = rows.filter(({ name }) => WRITING_CALLS.includes(name));
  const writes = all.map((_, age) => sum(...writing.map((row) => row.load_history?.[age] ?? 0)));

  const lacking = missing.length > 0 && `Not included: ${missing.map(({ member }) => member).join(", ")}. `;
  return [
    loadChart("Load of all calls", all),
    loadChart("Load of puts, deletes and transactions", writes),
    h("p", { class: "soft" }, "Load has no unit: it weights requests, writes, bytes and events by their cost. ", lacking, h("a", { href: "#top" }, "Find its cause"), "."),
  ];
}

export function trafficCharts() {
  const covered = (Date.now() - (samples[0]?.at ?? NaN)) / 60_000;
  const minutes = MINUTES.find((length) => length >= covered) ?? KEPT_MS / 60_000;

  const requests = points((now, before, seconds) => increase(before?.requests, now.requests) / seconds, sum);
  const reads = points((now) => (now.readSeconds ?? NaN) * 1_000, Math.max);
  const syncs = points((now, before) => (increase(before?.syncSeconds, now.syncSeconds) * 1_000) / increase(before?.syncs, now.syncs), Math.max);
  return [
    chart({ label: "Key-value requests", points: requests, minutes, write: perSecond }),
    chart({ label: "Writes (new revisions)", points: writeRates(), minutes, write: perSecond }),
    chart({ label: "Latency of a test read, slowest member", points: reads, minutes, write: milliseconds }),
    chart({ label: "Mean WAL fsync, slowest member", points: syncs, minutes, write: milliseconds }),
  ];
}
