// The views "Users" and "Account": users, roles, permissions, and the keys that a permission covers.

import { count } from "./bytes.js";
import { call } from "./calls.js";
import { command, follows, spanWords } from "./command.js";
import { ask } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { name, plainName } from "./names.js";
import { facts, leave, load, loginForm, notifyOnError } from "./session.js";
import { inWords } from "./spans.js";

/** @import { Children, Grant, People } from "./types.d.ts" */
/** @import { Child } from "./dom.js" */

/** The number of keys listed as examples of what a permission covers. */
const EXAMPLES = 5;

/** @param {HTMLElement} main */
export function access(main) {
  const place = h("div");
  const again = () => void load(place, draw);

  /**
   * Shows a dialog with input fields, and sends their values to the call `change/NAME`.
   * @param {string} title
   * @param {string} action
   * @param {Record<string, HTMLInputElement | HTMLSelectElement>} fields
   * @param {string} change
   * @param {(values: Record<string, string>) => string[]} words returns the arguments of the equivalent etcdctl command
   * @param {object} [more]
   */
  async function change(title, action, fields, change, words, more = {}) {
    const values = () => Object.fromEntries(Object.entries(fields).map(([name, field]) => [name, field.value]));
    const isDone = await ask({
      title,
      body: [Object.values(fields).map((field) => h("label", {}, field.title, field)), follows(Object.values(fields), () => command(...words(values())))],
      action,
      work: async () => void (await call(`change/${change}`, { ...more, ...values() })),
    });
    if (isDone) again();
  }

  /**
   * @param {string} title
   * @param {string} change
   * @param {object} input
   * @param {Child} line
   */
  async function remove(title, change, input, line) {
    if (await ask({ title, body: line, action: "Remove", danger: true, work: async () => void (await call(`change/${change}`, input)) })) again();
  }

  const text = (/** @type {string} */ title, type = "text") => h("input", { title, type, autocomplete: "off", required: true, spellcheck: "false" });
  const choice = (/** @type {string} */ title, /** @type {[string, string][]} */ options) => h("select", { title }, options.map(([value, label]) => h("option", { value }, label)));

  async function draw() {
    /** @type {People} */
    const { on, whole, users, roles } = await call("people");
    const mayChange = !facts().readOnly && whole;
    const addUser = () => void change("New user", "Add", { user: text("Name"), password: text("Password", "password") }, "user-add", ({ user = "" }) => ["user", "add", user]);
    const addRole = () => void change("New role", "Add", { role: text("Name") }, "role-add", ({ role = "" }) => ["role", "add", role]);
    return h(
      "div",
      { class: "stack wide" },
      !on && h("p", { class: "note warn" }, "Authentication is disabled, so any client that reaches the cluster can read and write all keys. Users and roles take effect after ", h("code", {}, "etcdctl auth enable"), "."),
      !whole && h("p", { class: "note" }, "This list is incomplete. It is limited to 500 users and 500 roles. Without the root role, you see only your own user and roles."),
      h("div", { class: "row" }, h("h1", { class: "grow" }, "Users"), mayChange && h("button", { onclick: addUser }, "New user")),
      users.length === 0 && h("p", { class: "soft" }, "There are no users."),
      h("div", { class: "cards" }, users.map((user) => userCard(user, roles.map((role) => role.name), mayChange))),
      h("div", { class: "row" }, h("h1", { class: "grow" }, "Roles"), mayChange && h("button", { onclick: addRole }, "New role")),
      roles.length === 0 && h("p", { class: "soft" }, "There are no roles."),
      h("div", { class: "cards" }, roles.map((role) => roleCard(role, mayChange))),
      command("user", "list"),
    );
  }

  /**
   * @param {{ name: string, roles: string[] }} user
   * @param {string[]} all
   * @param {boolean} mayChange
   */
  function userCard({ name: user, roles }, all, mayChange) {
    const others = all.filter((role) => !roles.includes(role)).map((role) => /** @type {[string, string]} */ ([role, plainName(role)]));
    return h(
      "div",
      { class: "card stack" },
      h("h2", { class: "mono" }, name(user)),
      h(
        "div",
        { class: "row" },
        roles.map((role) =>
          h("span", { class: `tag ${role === "root" ? "warn" : ""}` }, name(role), mayChange && h("button", { class: "cross", "aria-label": `Revoke the role ${plainName(role)} from ${plainName(user)}`, onclick: () => void remove("Revoke this role?", "user-revoke", { user, role }, command("user", "revoke-role", user, role)) }, "×")),
        ),
        roles.length === 0 && h("span", { class: "soft" }, "No roles, so no permissions."),
      ),
      mayChange &&
        h(
          "div",
          { class: "row" },
          others.length > 0 && h("button", { onclick: () => void change(`Grant a role to ${plainName(user)}`, "Grant", { role: choice("Role", others) }, "user-grant", ({ role = "" }) => ["user", "grant-role", user, role], { user }) }, "Grant role"),
          h("button", { onclick: () => void change(`Change the password of ${plainName(user)}`, "Change", { password: text("New password", "password") }, "user-password", () => ["user", "passwd", user], { user }) }, "Change password"),
          h("button", { class: "danger", onclick: () => void remove("Remove this user?", "user-delete", { user }, command("user", "delete", user)) }, "Remove"),
        ),
    );
  }

  /**
   * @param {{ name: string, grants: Grant[] }} role
   * @param {boolean} mayChange
   */
  function roleCard({ name: role, grants }, mayChange) {
    const fields = () => ({
      kind: choice("Permission", [["read", "read"], ["write", "write"], ["readwrite", "read and write"]]),
      covers: choice("Applies to", [["prefix", "all keys with this prefix"], ["key", "this key only"], ["from-key", "this key and all later keys"]]),
      key: text("Key"),
    });
    const grantWords = ({ kind = "", covers = "", key = "" }) => ["role", "grant-permission", ...(covers === "key" ? [] : [`--${covers}`]), role, kind, key];
    return h(
      "div",
      { class: "card stack" },
      h("h2", { class: "mono" }, name(role)),
      role === "root" && grants.length === 0 && h("p", {}, "Has all permissions."),
      grants.map((grant) => grantLine(role, grant, mayChange)),
      mayChange &&
        role !== "root" &&
        h(
          "div",
          { class: "row" },
          h("button", { onclick: () => void change(`Grant a permission to ${plainName(role)}`, "Grant", fields(), "role-grant", grantWords, { role }) }, "Grant permission"),
          h("button", { class: "danger", onclick: () => void remove("Remove this role?", "role-delete", { role }, command("role", "delete", role)) }, "Remove"),
        ),
    );
  }

  /**
   * @param {string} role
   * @param {Grant} grant
   * @param {boolean} mayChange
   */
  function grantLine(role, { kind, span }, mayChange) {
    const kinds = { read: "Read:", write: "Write:", readwrite: "Read and write:" };
    const { from, to } = span;
    const covered = h("div", { class: "soft" });
    const showKeys = () =>
      void load(covered, async () => {
        const { revision } = await call("now");
        const only = { from, to };
        const [found] = (await call("counts", { spans: [only], revision })).counts;
        if (found === null) return "You do not have permission to read these keys.";
        if (to === "") return found ? "This key exists." : "This key does not exist.";
        /** @type {Children} */
        const { entries } = await call("children", { span: only, prefix: "", separator: "", revision });
        const examples = entries.slice(0, EXAMPLES).flatMap((entry) => ("key" in entry ? [h("li", { class: "mono" }, name(entry.key))] : []));
        // Warn about a prefix that ends in a letter or digit: `/app` also covers `/apple`, which is rarely intended.
        const isLoose = span.prefix && typeof from === "string" && /[\p{L}\p{N}]$/u.test(from);
        return [
          `${count(found)} keys${examples.length ? ", such as" : ""}`,
          h("ul", {}, examples),
          isLoose && h("p", { class: "note warn" }, "This prefix does not end with a separator, so it covers both ", h("code", {}, name(from)), " and ", h("code", {}, name(from), "-other"), "."),
        ];
      });
    return h(
      "div",
      { class: "stack grant" },
      h(
        "div",
        { class: "row" },
        h("span", { class: "grow" }, `${kinds[kind]} `, inWords(span)),
        h("button", { class: "quiet", onclick: showKeys }, "Show keys"),
        mayChange && h("button", { class: "quiet", "aria-label": `Revoke this permission from ${plainName(role)}`, onclick: () => void remove("Revoke this permission?", "role-revoke", { role, span: { from, to } }, command("role", "revoke-permission", role, ...spanWords(span))) }, "×"),
      ),
      covered,
    );
  }

  fill(main, place);
  again();
}

/** Shows the current user and a login form. @param {HTMLElement} main */
export function account(main) {
  const { user, authentication } = facts();
  fill(
    main,
    h(
      "div",
      { class: "stack" },
      user && h("div", { class: "card row" }, h("span", { class: "grow" }, "You are logged in as ", h("strong", {}, name(user)), "."), h("button", { onclick: () => void notifyOnError(leave()) }, "Log out")),
      authentication === false && h("p", { class: "note" }, "Authentication is disabled in this cluster, so no login is needed."),
      authentication !== false && loginForm("", user ? "Log in as another user" : undefined),
    ),
  );
}
