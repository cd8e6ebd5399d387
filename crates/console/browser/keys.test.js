// Tests that the console shows the stored bytes, and that a change does what its dialog says.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { launch, newPage, startMember, visitIn } from "../../web/browser/browser.js";
import { base64, go, item, place, shownCommand, startConsole } from "./helpers.js";

/** @import { Bytes, Page } from "./helpers.js" */

/** @type {Awaited<ReturnType<typeof launch>>} */
let browser;
/** @type {Awaited<ReturnType<typeof startMember>>} */
let member;
/** @type {Awaited<ReturnType<typeof startConsole>>} */
let server;
/** @type {Page} */
let shared;

before(async () => {
  [browser, member] = await Promise.all([launch(), startMember("--unsafe-no-fsync")]);
  [server, shared] = await Promise.all([startConsole(member.url), newPage(browser)]);
});

after(async () => {
  await Promise.all([browser?.close(), server?.end()]);
  await member?.end();
});

/** @type {(key: Bytes, value: Bytes, lease?: string) => Promise<string>} */
const put = async (key, value, lease = "0") => (await member.call("kv/put", { key: base64(key), value: base64(value), lease })).header.revision;
const remove = (/** @type {string} */ key) => member.call("kv/deleterange", { key: base64(key) });
/** Grants a lease with this decimal ID. @param {string} id */
const grant = (id) => member.call("lease/grant", { ID: id, TTL: 600 });

/** @param {string} key */
async function stored(key) {
  const { kvs } = await member.call("kv/range", { key: base64(key) });
  return kvs ? { value: String(Buffer.from(kvs[0].value ?? "", "base64")), lease: kvs[0].lease ?? "0" } : null;
}

/** @type {(hash: string, work: (page: Page) => Promise<void>) => Promise<void>} */
const open = (hash, work) => visitIn(shared, `${server.line}${hash}`, work);
/** @type {(within: Page | import("playwright-core").Locator, name: string) => Promise<void>} */
const press = (within, name) => within.getByRole("button", { name, exact: true }).click();
const dialog = (/** @type {Page} */ page) => page.getByRole("dialog");
const value = (/** @type {Page} */ page) => page.locator("pre.value");

test("different keys do not look alike", async () => {
  /** @type {[Bytes, string][]} */
  const names = [
    ["a b", "a b"],
    ["a  b", "a\\x20\\x20b"],
    ["a   b", "a\\x20\\x20\\x20b"],
    ["a\u00a0b", "a\\u00a0b"],
    [Buffer.from("a  \xff", "latin1"), "a\\x20\\x20\\xff"],
    ["soft\u00adhy", "soft\\u00adhy"],
    [Buffer.from("soft\xadhy", "latin1"), "soft\\xadhy"],
    ["soft\\xadhy", "soft\\\\xadhy"],
    ["caf\u00e9", "caf\u00e9"],
    ["cafe\u0301", "cafe\\u0301"],
    ["cop", "cop"],
    ["c\u043ep", "c\\u043ep"],
    ["\u0441\u043e\u0440", "\\u0441\\u043e\\u0440"],
    ["x\u2010y", "x\\u2010y"],
    ["\uff58-y", "\\uff58-y"],
    ["порт", "порт"],
    ["設定ファイル", "設定ファイル"],
  ];
  for (const [key] of names) await put(Buffer.concat([Buffer.from("odd/"), Buffer.from(key)]), "needle");
  const expected = names.map(([, shown]) => shown).sort();

  await open(place("odd/a  b"), async (page) => {
    await item(page, "設定ファイル").waitFor();
    assert.deepEqual((await page.locator(".item.key .label").allInnerTexts()).sort(), expected);

    await page.getByRole("heading", { name: "odd/a\\x20\\x20b" }).waitFor();
    await press(page, "Delete");
    await dialog(page).getByText("odd/a\\x20\\x20b").waitFor();
    await press(page, "Cancel");

    await go(page, "search");
    await page.getByLabel("Search text").fill("needle");
    await page.keyboard.press("Enter");
    await page.getByText(/^All \d+ keys read/).waitFor();
    assert.deepEqual((await page.locator(".found a").allInnerTexts()).sort(), expected.map((shown) => `odd/${shown}`));
  });
});

test("the tree shows how long names and right-to-left names differ", async () => {
  const long = `wide/${"long-name-".repeat(20)}`;
  for (const key of [`${long}1`, `${long}2`, "wide/\u05d01", "wide/1\u05d0"]) await put(key, "");

  await open(place("wide/\u05d01"), async (page) => {
    await page.locator(".item.shown").waitFor();
    const pictures = [];
    for (const label of await page.locator(".item.key .label").all()) {
      await label.evaluate((label) => label.parentElement?.classList.remove("shown"));
      pictures.push(base64(await label.screenshot()));
    }
    assert.equal(new Set(pictures).size, 4);
  });
});

test("large and awkward values open", async () => {
  const values = {
    numbers: JSON.stringify(Array(32_768).fill(1)),
    utf16: Buffer.from("x".repeat(120_000), "utf16le"),
    nested: "[".repeat(750_000) + "]".repeat(750_000),
    string: JSON.stringify(["x".repeat(1_500_000)]),
  };
  const ends = { numbers: "1\n]", utf16: "x\\x00", nested: "]]", string: 'x"\n]' };

  await open("#keys", async (page) => {
    for (const [key, bytes] of Object.entries(values)) {
      await put(key, bytes);
      await go(page, place(key));
      await page.getByRole("heading", { name: key }).waitFor();
      await page.locator(".detail button", { hasText: "Show all" }).click();

      const shown = (await value(page).textContent()) ?? "";
      assert(shown.length >= bytes.length && shown.endsWith(ends[/** @type {keyof typeof ends} */ (key)]), key);
    }
  });
});

test("a diff shows a late change in a long binary value, and a space at the end of a line", async () => {
  const binary = Buffer.alloc(150_000, 0xff);
  /** @type {[Bytes, Bytes, RegExp][]} */
  const changes = [
    [binary, Buffer.concat([binary, Buffer.from("end")]), /656e 64/],
    ["port: 80", "port: 80 ", /port: 80·$/],
    ['{"a":1}', '{"a": 1}', /\{"a":·1\}/],
  ];

  await open("#keys", async (page) => {
    for (const [number, [old, now, added]] of changes.entries()) {
      for (const bytes of [old, now]) await put(`diff/${number}`, bytes);
      await go(page, place(`diff/${number}`));
      await page.getByRole("heading", { name: `diff/${number}` }).waitFor();
      await press(page, "History");
      await page.locator(".differences .new", { hasText: added }).waitFor();
    }
  });
});

test("overwriting saves the lease that the dialog shows", async () => {
  await Promise.all([grant("161"), grant("162")]);
  const cases = [
    { mine: "0", theirs: "161", flag: undefined },
    { mine: "161", theirs: "0", flag: "--lease=00000000000000a1" },
    { mine: "161", theirs: "162", flag: "--lease=00000000000000a1" },
  ];

  await open("#keys", async (page) => {
    for (const [number, { mine, theirs, flag }] of cases.entries()) {
      const key = `leased/${number}`;
      await put(key, "old", mine);
      await go(page, place(key));
      await page.getByRole("heading", { name: key }).waitFor();
      await press(page, "Edit");
      await page.locator("textarea").fill("mine");

      await put(key, "theirs", theirs);
      for (const button of ["Save …", "Save", "Overwrite with my value"]) await press(page, button);
      assert.equal(/--lease=\w+/.exec(await shownCommand(page))?.[0], flag);
      assert.equal(await dialog(page).getByText("is detached from lease").count(), theirs === "0" ? 0 : 1);

      await press(page, "Save");
      await page.locator("textarea").waitFor({ state: "detached" });
      assert.deepEqual(await stored(key), { value: "mine", lease: mine });
    }
  });
});

test("creating a key never replaces one", async () => {
  await put("taken", "precious");

  await open("#keys", async (page) => {
    await press(page, "New key");
    await page.getByPlaceholder("/app/config").fill("taken");
    await page.locator("textarea").fill("mine");
    for (const button of ["Create …", "Create", "Overwrite with my value"]) await press(page, button);
    await dialog(page).getByText("- precious").waitFor();
    await press(dialog(page), "Cancel");

    for (const button of ["Create …", "Create"]) await press(page, button);
    await dialog(page).waitFor({ state: "detached" });
    await page.getByText("a key with this name already exists").waitFor();
    assert.equal((await stored("taken"))?.value, "precious");

    await page.getByPlaceholder("/app/config").fill("unused");
    assert.equal(await page.getByText("Overwrite with my value").count(), 0);
    for (const button of ["Create …", "Create"]) await press(page, button);
    await page.getByRole("heading", { name: "unused" }).waitFor();
  });
});

test("deleting a filtered folder deletes the keys that the tree shows", async () => {
  for (const key of ["a", "b", "c", "tmp1", "tmp2"]) await put(`/d/${key}`, "x");

  await open("#keys", async (page) => {
    await item(page, "/d/").click();
    await page.getByLabel("Key prefix").fill("/d/tmp");
    await page.getByRole("button", { name: "Delete …" }).waitFor({ state: "hidden" });

    await item(page, "/d/").click();
    await press(page, "Delete …");
    await dialog(page).getByText("This deletes all keys with the prefix /d/tmp.").waitFor();
    await page.getByLabel("Type delete 2").fill("delete 2");
    await press(dialog(page), "Delete");
    await page.getByText("Deleted 2 keys").waitFor();
    assert.deepEqual([await stored("/d/tmp1"), (await stored("/d/a"))?.value], [null, "x"]);
  });
});

test("revoking a lease deletes no more keys than the dialog says", async () => {
  await grant("177");

  await open("#leases", async (page) => {
    await press(page.getByRole("row", { name: "00000000000000b1" }), "Revoke");
    await dialog(page).getByText("deletes 0 attached keys").waitFor();
    await put("latecomer", "x", "177");
    await press(dialog(page), "Revoke");
    await dialog(page).getByText("Nothing was revoked").waitFor();
    assert.notEqual(await stored("latecomer"), null);
  });
});

test("a restore keeps the lease, and gives nobody a lock", async () => {
  await Promise.all([grant("193"), grant("194")]);
  const leaseObject = JSON.stringify({ apiVersion: "coordination.k8s.io/v1", kind: "Lease", metadata: { name: "scheduler" } });
  const refused = [
    { key: "back/patroni/leader", bytes: "pg-0", lease: "193", reason: "the key of a lock or an election" },
    { key: "back/queue/c1", bytes: "", lease: "193", reason: "the key of a lock or an election" },
    { key: "/registry/leases/kube-system/scheduler", bytes: leaseObject, lease: "0", reason: "the key of a lock or an election" },
    { key: "back/expired", bytes: "x", lease: "194", reason: "has expired or was revoked" },
  ];
  for (const { key, bytes, lease } of [{ key: "back/service", bytes: "10.0.0.1", lease: "193" }, ...refused]) {
    await put(key, bytes, lease);
    await remove(key);
  }
  await member.call("lease/revoke", { ID: "194" });
  for (const holder of ["one", "two"]) await put("back/owner", holder, "193");

  await open("#changes", async (page) => {
    for (const { key, reason } of refused) {
      await page.locator(".message").evaluateAll((notices) => notices.forEach((notice) => notice.remove()));
      await press(page.getByRole("row", { name: key }), "Restore");
      await page.getByText(reason).waitFor();
      assert.equal(await stored(key), null);
    }

    await press(page.getByRole("row", { name: "back/service" }), "Restore");
    await dialog(page).waitFor();
    assert.match(await shownCommand(page), /put --lease=00000000000000c1 back\/service$/);
    await press(dialog(page), "Restore");
    await page.getByText("Restored the key").waitFor();
    assert.deepEqual(await stored("back/service"), { value: "10.0.0.1", lease: "193" });

    await go(page, place("back/owner"));
    await press(page, "History");
    await page.getByRole("button", { name: /^Version 1/ }).click();
    await press(page, "Restore this version");
    await page.getByText("may name the holder of a lock").waitFor();
  });
});

test("old versions can be read as they were stored", async () => {
  const first = await put("versions", "first life");
  await remove("versions");
  await put("versions", '{"a":1}');
  await put("versions", '{"a":  1}');

  await open(place("versions"), async (page) => {
    await press(page, "History");
    await page.getByText("Only whitespace differs").waitFor();
    await page.getByLabel("Display format").selectOption("As stored");
    assert.equal(await value(page).textContent(), '{"a":  1}');

    await press(page, "Look for earlier versions");
    await page.getByRole("button", { name: `revision ${first} ` }).click();
    await value(page).getByText("first life").waitFor();

    await press(page, "Back to the value");
    await page.getByLabel("Revision", { exact: true }).fill(first);
    await page.getByText(`Showing revision ${first}.`).waitFor();
    assert.equal(await value(page).textContent(), "first life");
  });
});

test("the tree marks a key beyond its folder's first page", async () => {
  const key = (/** @type {number} */ number) => `paged/${String(number).padStart(4, "0")}`;
  for (let first = 0; first < 1_500; first += 100) {
    await member.call("kv/txn", { success: Array.from({ length: 100 }, (_, number) => ({ requestPut: { key: base64(key(first + number)) } })) });
  }
  for (const name of ["a", "b"]) await put(`paged/1200x/${name}`, "");

  await open(place(key(1_400)), async (page) => {
    await page.locator(".item.shown", { hasText: "1400" }).waitFor();

    await go(page, place("paged/1200x/b"));
    await page.locator(".item.shown", { hasText: /^b$/ }).waitFor();
    await item(page, /^a$/).waitFor();

    // The skipped keys can be loaded.
    await page.getByRole("tree").focus();
    for (const move of ["ArrowLeft", "ArrowUp"]) await page.keyboard.press(move);
    await item(page, "Load the keys in between").click();
    await item(page, /^0[5-9]\d\d$/).first().waitFor();
  });
});
