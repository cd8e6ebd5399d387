// The entry point of the page: it defines the views and the header.

import { access, account } from "./access.js";
import { backups } from "./backups.js";
import { browse } from "./browse.js";
import { changes } from "./changes.js";
import { cluster } from "./cluster.js";
import { doctor } from "./doctor.js";
import { fill, h } from "./dom.js";
import { frame } from "./frame.js";
import { leases } from "./leases.js";
import { name as userName } from "./names.js";
import { overview } from "./overview.js";
import { search } from "./search.js";
import { Refusal } from "./calls.js";
import { facts, follow, loginForm, loadFacts, onFacts, problem } from "./session.js";
import { space } from "./space.js";
import { top } from "./top.js";

/** @typedef {import("./frame.js").View["show"]} Show */

/**
 * Wraps a view that needs access to the cluster. While the cluster is unreachable or requires a login, the wrapper
 * shows a notice or the login form instead of the view.
 * @param {Show} show
 * @returns {Show}
 */
const forUsers = (show) => (main, place) => {
  const { problem: why } = facts();
  if (!why) return show(main, place);
  if (why.code === "waiting") fill(main, h("p", { class: "soft waiting", role: "status", "aria-busy": "true" }, why.text));
  // If the user was logged in, show why they must log in again.
  else if (why.code === "login") fill(main, loginForm(facts().user ? why.text : ""));
  else fill(main, problem(new Refusal(why.code, why.text), () => void loadFacts()));
};

/**
 * Like `forUsers`, for views that scan all readable keys. It shows a notice if the user can read none.
 * @param {Show} show
 * @returns {Show}
 */
const forReaders = (show) =>
  forUsers((main, place) => {
    if (facts().spans.length > 0) return show(main, place);
    fill(main, h("div", { class: "empty" }, h("h2", {}, "This user cannot read any keys"), h("p", {}, "None of this user's roles grants read permission. See ", h("a", { href: "#users" }, "Users"), ".")));
  });

const state = h("div", { class: "facts" });

function draw() {
  const { name, user, readOnly, authentication, endpoints, problem } = facts();
  const isPlain = endpoints.some((endpoint) => !endpoint.startsWith("https:") && !/^(http:\/\/)?(127\.|localhost|\[::1\]|unix)/.test(endpoint));
  fill(
    state,
    name && h("a", { class: "tag cut cluster-name", href: "#overview", title: name }, name),
    h("span", { class: "tag cut", title: endpoints.join("\n") }, endpoints.length > 1 ? `${endpoints.length} endpoints` : (endpoints[0] ?? "")),
    readOnly && h("span", { class: "tag warn" }, "read only"),
    user ? h("a", { class: "tag", href: "#account", title: "The current user" }, userName(user)) : (authentication || problem?.code === "login") && h("a", { class: "tag warn", href: "#account" }, "log in"),
    authentication === false && h("span", { class: "tag warn", title: "Any client that reaches the cluster can read and write all keys" }, "no authentication"),
    isPlain && h("span", { class: "tag warn", title: "The connection from the console to the cluster does not use TLS" }, "not encrypted"),
  );
}

/** @type {import("./frame.js").View[]} */
const views = [
  { id: "overview", title: "Overview", key: "0", show: forUsers(overview) },
  { id: "keys", title: "Keys", key: "1", show: forUsers(browse) },
  { id: "search", title: "Search", key: "2", tab: "keys", show: forReaders(search) },
  { id: "changes", title: "Changes", key: "3", show: forReaders(changes) },
  { id: "space", title: "Sizes", key: "4", tab: "keys", show: forReaders(space) },
  { id: "top", title: "Top", key: "t", show: forUsers(top) },
  { id: "leases", title: "Leases", key: "5", show: forUsers(leases) },
  { id: "users", title: "Users", key: "6", show: forUsers(access) },
  { id: "members", title: "Members", key: "7", show: cluster },
  { id: "doctor", title: "Doctor", key: "8", show: doctor },
  { id: "backups", title: "Backups", key: "b", tab: "overview", show: backups, isThere: () => facts().backups },
  { id: "account", title: "Account", key: "9", show: account },
];

const page = frame({ name: "etcd console", command: "etcdctl console", views, facts: state });
onFacts(async (effect) => {
  draw();
  if (effect === "valid" || (effect === "outdated" && !(await page.isFree()))) return;

  // An open dialog belongs to the view, and perhaps to another user.
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  page.show();
});
follow(page.warn);
await loadFacts();
