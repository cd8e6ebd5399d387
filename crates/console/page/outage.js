// Says since when a member has been down.

import { h } from "./dom.js";

/** Shows a local time, with its date unless that is today. @param {number} seconds since 1970 */
function time(seconds) {
  const date = new Date(seconds * 1_000);
  const isToday = date.toDateString() === new Date().toDateString();
  return h("time", { datetime: date.toISOString() }, isToday ? date.toLocaleTimeString() : date.toLocaleString());
}

/** @param {import("./types.d.ts").Outage} outage */
export function outageNote({ since, lastRunning }) {
  const before = lastRunning === null ? "It has not seen this member running." : ["Last seen running at ", time(lastRunning), "."];
  return h("p", { class: "outage" }, "Down since ", time(since), ", as far as this console has seen. ", before);
}
