// The view "Doctor": the findings of `etcdctl doctor`.

import { clock } from "./bytes.js";
import { call } from "./calls.js";
import { advised, command } from "./command.js";
import { fill, h } from "./dom.js";
import { load } from "./session.js";

/** @import { Finding, Report } from "./types.d.ts" */

/** @param {HTMLElement} main */
export function doctor(main) {
  const place = h("div", { class: "stack" });
  const reload = () =>
    void load(place, async () => {
      /** @type {Report} */
      const { well, cluster_writes, members, findings, unseen } = await call("doctor");
      return [
        h("p", { class: `note ${cluster_writes.accepted ? "good" : "bad"}` }, cluster_writes.text),
        members.length === 0 ? findings.length === 0 && h("p", { class: "note bad" }, "No member responds.") : h("p", { class: "soft" }, `Checked ${members.join(", ")} at ${clock()}.`),
        well && unseen.length === 0 && h("div", { class: "empty" }, h("h2", {}, "No problems found"), h("p", {}, "All checks that can run from this machine passed.")),
        (!well || unseen.length > 0) && members.length > 0 && findings.length === 0 && h("p", { class: "note warn" }, "No findings, but the check is incomplete."),
        findings.map(findingCard),
        unseen.length > 0 && h("details", { class: "card", open: findings.length === 0 }, h("summary", {}, "Checks that could not run"), h("ul", {}, unseen.map(({ what, why }) => h("li", {}, `${what}: ${why}`)))),
        command("doctor"),
      ];
    });
  fill(main, h("div", { class: "stack wide" }, h("div", { class: "row" }, h("h1", { class: "grow" }, "Doctor"), h("button", { onclick: reload }, "Check again")), place));
  reload();
}

/**
 * @param {Finding} finding
 * @returns {HTMLElement}
 */
export function findingCard(finding) {
  const measured = finding.measured && `${finding.measured}${finding.limit ? ` (limit: ${finding.limit})` : ""}`;
  return h(
    "div",
    { class: "card stack" },
    h("div", { class: "row" }, h("span", { class: `tag ${finding.level === "error" ? "bad" : "warn"}` }, finding.level), h("span", { class: "mono soft" }, finding.code)),
    h("p", {}, finding.members.length > 0 && h("strong", {}, `${finding.members.join(", ")}: `), finding.text),
    measured && h("p", { class: "soft" }, measured),
    advised(finding.next),
    finding.consequences.length > 0 && h("div", { class: "stack consequences" }, h("h3", {}, "Consequences"), finding.consequences.map(findingCard)),
  );
}
