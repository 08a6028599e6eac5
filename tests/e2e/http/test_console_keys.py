"""The console's Keys page, in headless Chromium, against a real cluster."""

import json
import re
import urllib.parse

import pytest
import test_console
from conftest import PATIENCE, eventually
from nodes import Nodes
from playwright.sync_api import expect
from test_console import call, check_looks, fetch, put

browser, noisy_page, page = test_console.browser, test_console.noisy_page, test_console.page

HOSTILE = "<img src=x onerror=window.attacked=1>"
PERSIAN = "می\u200cخواهم"
EMOJI = "👩\u200d👩\u200d👧 ❤\ufe0f\u200d🔥 1\ufe0f\u20e3"
YEAR_2100 = 4_102_444_800_000
LEVELS = ["one", "quorum", "linearizable"]


def press(within, name):
    within.get_by_role("button", name=name, exact=True).click()


def field(page, label):
    return page.locator("#draft").get_by_label(label, exact=True)


def quoted(key):
    return urllib.parse.quote(key, safe="")


def visit(page, cluster, key="", level=None, bucket="default"):
    page.goto(f"{cluster.url()}/#keys/{bucket}/{quoted(key)}")
    expect(page.get_by_label("Bucket")).to_have_value(bucket)
    if level:
        page.get_by_label("Level").select_option(level)
    if key:
        expect(page.get_by_role("button", name="Read again")).to_be_enabled()


def says(page, text):
    expect(page.locator("#key-status")).to_contain_text(text)
    expect(page.locator("#read[aria-disabled=true]")).to_have_count(0)


def stored(cluster, key, bucket="default"):
    """The siblings of a key."""
    body = json.dumps({"operations": [{"op": "get", "bucket": bucket, "key": key, "level": "all"}]})
    return call(cluster, "POST", "/v1/batch", body).json()["results"][0]["siblings"]


def values(cluster, key, bucket="default"):
    return [sibling["value"] for sibling in stored(cluster, key, bucket)]


def command(cluster, *words, door="command"):
    return call(cluster, "POST", f"/v1/{door}?level=all", json.dumps(words)).json()["result"]


def siblings(cluster, key, *contents, query=""):
    """Returns the context that the siblings were written with."""
    context = put(cluster, key, b"first")
    headers = {"Quorate-Context": context, "Content-Type": "application/json"}
    for content in contents:
        call(cluster, "PUT", f"/v1/kv/default/{key}?level=all{query}", content, headers)
    return context


def row(page, name):
    return page.locator("#entries tr").filter(has=page.get_by_role("rowheader", name=name, exact=True))


def cells(page):
    return page.locator("#entries tbody :is(th, td:not(.tools))")


@pytest.mark.parametrize("level", LEVELS)
def test_a_key_is_created_changed_and_deleted_at_the_chosen_level(page, cluster, level):
    key, sent = f"life:{level}", []
    page.on("request", lambda it: "/v1/batch" in it.url and sent.extend(it.post_data_json["operations"]))
    visit(page, cluster, level=level)
    press(page, "New key")
    field(page, "Name of the key").fill(key)
    field(page, "Value").fill("\nmilk\n")
    field(page, "Expires").select_option("after")
    field(page, "Time to live").fill("2h")
    press(page, "Create")
    expect(page.locator("#seen pre")).to_have_text("milk")
    says(page, "Created.")
    expect(page.get_by_role("link", name=key)).to_have_attribute("aria-current", "true")
    [created] = stored(cluster, key)

    press(page, "Edit the value")
    expect(field(page, "Value")).to_have_value("\nmilk\n")
    field(page, "Value").fill("tea")
    page.get_by_role("button", name="Save").dblclick()
    says(page, "Saved.")
    [changed] = stored(cluster, key)
    assert (changed["value"], changed["expires_ms"]) == ("tea", created["expires_ms"])
    assert changed["content_type"] == "text/plain; charset=utf-8"

    press(page, "Delete the key")
    press(page, "Cancel")
    assert values(cluster, key) == ["tea"]
    press(page, "Delete the key")
    press(page, "Delete")
    expect(page.locator("#seen")).to_contain_text("The key has no value")
    expect(page.get_by_role("link", name=key)).to_have_count(0)
    assert stored(cluster, key) == []
    assert {operation["level"] for operation in sent} == {level}


@pytest.mark.parametrize("level", LEVELS)
def test_creating_leaves_a_key_that_exists_alone(page, cluster, level):
    put(cluster, "taken", b"theirs")
    visit(page, cluster, level=level)
    press(page, "New key")
    field(page, "Name of the key").fill("taken")
    field(page, "Value").fill("mine")
    press(page, "Create")
    says(page, "exists already")
    expect(field(page, "Value")).to_have_value("mine")
    assert values(cluster, "taken") == ["theirs"]


def test_below_linearizable_an_unseen_change_stays_as_a_sibling(page, cluster):
    put(cluster, "race", b"old")
    visit(page, cluster, "race")
    press(page, "Edit the value")
    field(page, "Value").fill("mine")
    put(cluster, "race", b"theirs")
    expect(page.get_by_text("changed since it was read")).to_be_visible()
    expect(field(page, "Value")).to_be_focused()
    press(page, "Save")
    says(page, "a change that you had not seen")
    assert values(cluster, "race") == ["theirs", "mine"]

    press(page, "Delete the key")
    put(cluster, "race", b"later")
    press(page, "Delete")
    says(page, "What you had seen is deleted. The key still exists. It has a change")
    assert values(cluster, "race") == ["later"]


@pytest.mark.parametrize("is_read_at_linearizable", [True, False])
def test_at_linearizable_an_unseen_change_refuses_the_write(page, cluster, is_read_at_linearizable):
    key = f"seat:{is_read_at_linearizable}"
    put(cluster, key, b"free")
    visit(page, cluster, key, "linearizable")
    if is_read_at_linearizable:
        press(page, "Read again")
        expect(page.locator("#seen")).to_contain_text("Read at linearizable")
    press(page, "Edit the value")
    field(page, "Value").fill("Ann")
    put(cluster, key, b"Bob")
    press(page, "Save")
    says(page, "Nothing was written")
    expect(page.locator("#seen pre")).to_have_text("Bob")
    assert values(cluster, key) == ["Bob"]
    press(page, "Save")
    says(page, "Saved.")
    assert values(cluster, key) == ["Ann"]

    press(page, "Delete the key")
    put(cluster, key, b"Cy")
    press(page, "Delete")
    says(page, "Nothing was written")
    expect(page.locator("#draft")).to_have_count(0)
    assert values(cluster, key) == ["Cy"]


@pytest.mark.parametrize(("level", "button"), [("linearizable", "Save"), ("quorum", "Read again")])
def test_a_form_shows_a_later_read_and_keeps_its_expiry_and_content_type(page, cluster, level, button):
    key = f"later:{level}"
    put(cluster, key, b"old")
    page.set_viewport_size({"width": 390, "height": 800})
    visit(page, cluster, key, level)
    press(page, "Edit the value")
    field(page, "Value").fill("mine")
    path = f"/v1/kv/default/{key}?level=all&expires_ms={YEAR_2100}"
    call(cluster, "PUT", path, b"theirs", {"Content-Type": "text/csv"})
    press(page, button)
    expect(page.locator("#draft-now pre")).to_have_text("theirs")
    expect(field(page, "Content type")).to_have_value("text/csv")
    page.get_by_role("button", name="Save").scroll_into_view_if_needed()
    expect(page.locator("#draft-now pre")).to_be_in_viewport()
    press(page, "Save")
    says(page, "Saved.")
    [saved] = stored(cluster, key)
    assert (saved["value"], saved["content_type"], saved["expires_ms"]) == ("mine", "text/csv", YEAR_2100)


def test_a_later_read_leaves_the_fields_that_the_user_has_changed(page, cluster):
    put(cluster, "typed", b"old")
    visit(page, cluster, "typed")
    press(page, "Edit the value")
    field(page, "Content type").fill("text/html")
    call(cluster, "PUT", "/v1/kv/default/typed?level=all", b"theirs", {"Content-Type": "text/csv"})
    press(page, "Read again")
    expect(page.locator("#draft-now")).to_contain_text("text/csv")
    call(cluster, "DELETE", "/v1/kv/default/typed?level=all")
    press(page, "Read again")
    expect(page.locator("#draft-now")).to_contain_text("The key is gone")
    press(page, "Save")
    says(page, "Saved.")
    assert [(it["value"], it["content_type"]) for it in stored(cluster, "typed")] == [("old", "text/html")]


@pytest.mark.parametrize("removed", [["city"], ["city", "name"]])
def test_the_form_of_a_removed_entry_says_what_to_do(page, cluster, removed):
    key = f"address:{len(removed)}"
    command(cluster, "HSET", key, "city", "Oslo", "name", "Ann")
    visit(page, cluster, key)
    press(row(page, "city"), "Edit")
    field(page, "Value").fill("Bergen")
    command(cluster, "HDEL", key, *removed)
    press(page, "Save")
    says(page, "Nothing was written")
    expect(page.locator("#draft-now")).to_contain_text("add it anew")
    expect(field(page, "Value")).to_have_value("Bergen")


def test_on_a_phone_a_chosen_key_comes_into_view_even_if_it_is_open(page, cluster):
    for number in range(30):
        put(cluster, f"phone:{number:02}", b"near")
    page.set_viewport_size({"width": 390, "height": 800})
    visit(page, cluster)
    page.get_by_label("Key or prefix").fill("phone:")
    press(page, "Find")
    expect(page.locator("#found a")).to_have_count(30)
    page.get_by_label("Key or prefix").fill("phone:01")
    link, button = page.get_by_role("link", name="phone:00"), page.get_by_role("button", name="Open this key")
    for opener, key in [(link, "phone:00"), (link, "phone:00"), (button, "phone:01"), (button, "phone:01")]:
        page.evaluate("scrollTo(0, 0)")
        opener.click()
        expect(page.locator("#key-title h2")).to_have_text(key)
        expect(page.locator("#seen pre")).to_be_in_viewport()
        assert page.locator("#key-title").bounding_box()["y"] < 400


def test_a_bucket_of_linearizable_writes_begins_at_its_level(page, cluster):
    cluster.create_bucket("seats", "--write-mode", "lin_only")
    visit(page, cluster, "a1", bucket="seats")
    expect(page.get_by_label("Level")).to_have_value("linearizable")
    press(page, "Create the key")
    field(page, "Value").fill("Ann")
    page.get_by_label("Level").select_option("quorum")
    press(page, "Create")
    says(page, "write at linearizable")
    page.get_by_label("Level").select_option("linearizable")
    press(page, "Create")
    says(page, "Created.")
    assert values(cluster, "a1", "seats") == ["Ann"]


def test_a_merge_keeps_expiry_and_content_type_and_sees_whole_values(page, cluster):
    contents = [f'["{letter * 5000}", "end of {letter}"]' for letter in "ab"]
    siblings(cluster, "large", *contents, query=f"&expires_ms={YEAR_2100}")
    visit(page, cluster, "large")
    expect(page.locator("#seen pre")).to_have_text(contents)
    press(page.locator("#copy-n2 .card").first, "Show more")
    expect(page.locator("#copy-n2 pre").first).to_have_text(contents[0])
    press(page, "Merge the siblings")
    field(page, "Merged value").fill("[]")
    check_looks(page)
    press(page, "Replace the siblings")
    says(page, "Saved.")
    [merged] = stored(cluster, "large")
    assert (merged["value"], merged["content_type"], merged["expires_ms"]) == ("[]", "application/json", YEAR_2100)


def test_keeping_a_sibling_replaces_only_those_that_were_shown(page, cluster):
    context = siblings(cluster, "cart", b"milk", b"\xff\x00", query=f"&expires_ms={YEAR_2100}")
    visit(page, cluster, "cart")
    put(cluster, "cart", b"late", context=context)
    expect(page.locator("#copy-n1 pre")).to_have_count(3)
    press(page.locator("#seen .card", has_text=r"\xff"), "Keep this value")
    press(page, "Keep it")
    expect(page.locator("#copy-n1 pre")).to_have_text(["late", r"\xff\x00"])
    kept = stored(cluster, "cart")[1]
    assert (kept["content_type"], kept["expires_ms"]) == ("application/json", YEAR_2100)


def test_typed_text_outlasts_a_failed_write_and_other_pages(page, cluster):
    siblings(cluster, "notes", b"1", b"2")
    visit(page, cluster, "notes", "all")
    press(page, "Merge the siblings")
    field(page, "Merged value").fill("an hour of work")
    with cluster.fault("partition n1,n2|n3"):
        eventually(lambda: not cluster.is_ready("all"))
        press(page, "Replace the siblings")
        says(page, "The request failed")
    expect(field(page, "Merged value")).to_have_value("an hour of work")
    visit(page, cluster, "elsewhere")
    page.get_by_role("link", name="Ring").click()
    visit(page, cluster, "notes")
    expect(field(page, "Merged value")).to_have_value("an hour of work")
    press(page, "Replace the siblings")
    says(page, "Saved.")
    assert values(cluster, "notes") == ["an hour of work"]


def test_after_an_unknown_outcome_nothing_is_written_before_a_read(noisy_page, cluster):
    def lose_the_answer(route):
        route.fetch()
        route.abort()

    page = noisy_page
    command(cluster, "RPUSH", "once", "a")
    visit(page, cluster, "once")
    press(page, "Add an entry")
    field(page, "Value").fill("b")
    page.route("**/v1/command?*", lose_the_answer, times=1)
    press(page, "Add")
    says(page, "The request may have been applied")
    press(page, "Add")
    says(page, "Read the key before you write again")
    press(page, "Read again")
    expect(cells(page)).to_have_text(["0", "a", "1", "b"])
    expect(field(page, "Value")).to_have_value("b")


def test_looking_shows_replicas_that_differ_and_reads_no_key(page, cluster):
    put(cluster, "split", b"old")
    asked = []
    page.on("request", lambda request: asked.append(request.url))
    with cluster.fault("partition n1,n2|n3"):
        put(cluster, "split", b"new", level="quorum")
        page.goto(f"{cluster.url()}/#keys/default/split")
        expect(page.locator("#copy-n1 pre")).to_have_text("new")
        expect(page.locator("#copy-n3 pre")).to_have_text("old")
        expect(page.get_by_text("replicas differ")).to_be_visible()
        expect(page.locator("#seen")).to_contain_text("Not read yet")
        assert not [url for url in asked if re.search("/v1/(kv/default/|batch|entries)", url)]
        press(page, "Read the key")
        expect(page.locator("#seen pre")).to_have_text("new")


@pytest.mark.parametrize(
    ("kind", "first", "second", "shown"),
    [
        ("hash", {"Field": "milk", "Value": "1"}, {"Field": "tea", "Value": "2"}, ["milk", "1", "tea", "2"]),
        ("set", {"Member": "milk"}, {"Member": "tea"}, ["milk", "tea"]),
        ("zset", {"Member": "ann", "Score": "1.5"}, {"Member": "bob", "Score": "-inf"}, ["ann", "1.5", "bob", "-inf"]),
        ("list", {"Value": "milk"}, {"Value": "tea"}, ["0", "milk", "1", "tea"]),
        ("log", {"Value": "milk"}, {"Value": "tea"}, ["0", "milk", "1", "tea"]),
    ],
)
def test_each_kind_of_collection_is_created_shown_and_changed(page, cluster, kind, first, second, shown):
    def submit(entry, verb, done):
        for label, text in entry.items():
            field(page, label).fill(text)
        press(page, verb)
        says(page, done)

    visit(page, cluster, f"new:{kind}")
    press(page, "Create the key")
    field(page, "Kind").select_option(kind)
    submit(first, "Create", "Created.")
    press(page, "Add an entry")
    submit(second, "Add", "Added.")
    expect(cells(page)).to_have_text(shown)
    expect(page.locator("#copy-n1 pre")).to_contain_text("log of 2 entries" if kind == "log" else shown[-1])
    if kind not in ("set", "log"):
        press(row(page, shown[2]), "Edit")
        submit({"Score" if kind == "zset" else "Value": "7"}, "Save", "Saved.")
        expect(cells(page).last).to_have_text("7")
    last = cells(page).last.inner_text()
    press(row(page, shown[0]), "Trim" if kind == "log" else "Remove")
    submit({}, "Trim the log" if kind == "log" else "Remove the entry", "Trimmed." if kind == "log" else "Removed.")
    expect(page.locator("#entries tbody tr")).to_have_count(1)
    expect(cells(page).last).to_have_text(last)
    press(page, "Delete the key")
    submit({}, "Delete", "Deleted.")
    assert stored(cluster, f"new:{kind}") == []


def test_an_entry_that_has_changed_is_not_replaced_unseen(page, cluster):
    command(cluster, "HSET", "stock", "jam", "1", "tea", "1")
    command(cluster, "PEXPIREAT", "stock", YEAR_2100)
    visit(page, cluster, "stock", "one")
    press(row(page, "jam"), "Edit")
    field(page, "Value").fill("2")
    command(cluster, "HSET", "stock", "jam", "theirs")
    press(page, "Save")
    says(page, "Nothing was written")
    expect(page.locator("#draft-now pre")).to_have_text("theirs")
    # A change of another entry is no conflict.
    command(cluster, "HSET", "stock", "tea", "5")
    press(page, "Save")
    says(page, "Saved.")

    press(row(page, "tea"), "Remove")
    command(cluster, "HSET", "stock", "tea", "6")
    press(page, "Remove the entry")
    says(page, "Nothing was written")
    press(page, "Add an entry")
    field(page, "Field").fill("tea")
    press(page, "Add")
    says(page, "exists already")
    assert command(cluster, "HGETALL", "stock") == [["jam", "2"], ["tea", "6"]]
    assert stored(cluster, "stock")[0]["expires_ms"] == YEAR_2100


def test_deleting_a_collection_keeps_an_entry_that_was_not_seen(page, cluster):
    command(cluster, "SADD", "guests", "ann")
    visit(page, cluster, "guests")
    press(page, "Delete the key")
    command(cluster, "SADD", "guests", "bob")
    press(page, "Delete")
    says(page, "a change that you had not seen")
    assert command(cluster, "SMEMBERS", "guests") == ["bob"]


def test_a_list_loses_the_chosen_entry_and_not_an_equal_one(page, cluster):
    command(cluster, "RPUSH", "echo", *"xaxbxcxdx")
    visit(page, cluster, "echo")
    for index, left in [("2", "xabxcxdx"), ("5", "xabxcdx"), ("6", "xabxcd")]:
        press(row(page, index), "Remove")
        press(page, "Remove the entry")
        expect(page.locator("#entries pre")).to_have_text(list(left))


def test_an_edit_never_replaces_an_entry_that_has_moved_to_its_index(page, cluster):
    command(cluster, "RPUSH", "moving", *"xyz")
    visit(page, cluster, "moving")
    press(row(page, "1"), "Edit")
    field(page, "Value").fill("Y")
    command(cluster, "LPUSH", "moving", "w")
    for _ in range(2):
        with page.expect_response(re.compile("/v1/preview")):
            press(page, "Save")
        says(page, "Nothing was written")
    expect(page.locator("#draft-now")).to_contain_text("has moved")
    expect(field(page, "Value")).to_have_value("Y")
    assert command(cluster, "LRANGE", "moving", 0, -1) == list("wxyz")


def test_a_reload_asks_before_it_drops_typed_text(page, cluster):
    visit(page, cluster)
    press(page, "New key")
    field(page, "Value").fill("an hour of work")
    with page.expect_event("dialog") as asked:
        page.evaluate("setTimeout(() => location.reload())")
    asked.value.dismiss()
    expect(field(page, "Value")).to_have_value("an hour of work")


def test_a_large_collection_is_paged_and_keeps_its_place(page, cluster):
    for hundred in (0, 1):
        command(cluster, "RPUSH", "jobs", *[f"job {hundred * 60 + at} {'x' * 10_000}" for at in range(60)])
    visit(page, cluster, "jobs")
    expect(page.locator("#copy-n1 pre")).to_contain_text("list of 120 entries, 1.")
    press(page, "Next entries")
    expect(cells(page).first).to_have_text("50")
    press(row(page, "60"), "Edit")
    field(page, "Value").fill("done")
    press(page, "Save")
    expect(row(page, "60").locator("pre")).to_have_text("done")
    expect(row(page, "60").get_by_role("button", name="Edit")).to_be_focused()
    command(cluster, "LPOP", "jobs", 3)
    press(page, "Next entries")
    expect(row(page, "97")).to_contain_text("job 100 ")
    visit(page, cluster, "elsewhere")
    visit(page, cluster, "jobs")
    expect(cells(page).first).to_have_text("97")
    press(page, "Previous entries")
    expect(row(page, "47")).to_contain_text("job 50 ")


def test_a_log_is_paged_from_its_first_position(page, cluster):
    for begin in (0, 60, 120):
        command(cluster, "push", "orders", *[f"order {begin + at}" for at in range(60)], door="change")
    command(cluster, "trim", "orders", 30, door="change")
    visit(page, cluster, "orders")
    for first in (30, 80, 130):
        expect(page.locator("#entries pre")).to_have_text([f"order {first + at}" for at in range(50)])
        expect(cells(page).first).to_have_text(str(first))
        page.get_by_role("button", name="Next entries").press("Enter")
    expect(page.get_by_role("button", name="Next entries")).to_be_disabled()


def test_a_stream_is_not_edited_as_a_hash(page, cluster):
    command(cluster, "XADD", "events", "*", "a", "b")
    visit(page, cluster, "events")
    expect(page.locator("#seen")).to_contain_text("holds a Redis stream")
    expect(page.locator("#entries button, #add")).to_have_count(0)


def test_the_list_of_keys_keeps_its_place(page, cluster):
    for at in range(150):
        put(cluster, f"p:{at:03}", b"v")
    visit(page, cluster)
    page.get_by_label("Key or prefix").fill("p:")
    press(page, "Find")
    links = page.locator("#found a")
    for first in ("p:000", "p:050"):
        expect(links.first).to_have_text(first)
        press(page, "Next keys")
    expect(links.first).to_have_text("p:100")
    expect(page.get_by_role("button", name="Next keys")).to_be_disabled()
    press(page, "Previous keys")
    page.get_by_role("link", name="p:095").click()
    scrolled = page.locator("#found").evaluate("list => list.scrollTop")
    press(page, "Delete the key")
    press(page, "Delete")
    expect(links).to_have_count(49)
    assert page.locator("#found").evaluate("list => list.scrollTop") > scrolled - 50 > 0
    page.go_back()
    expect(links.first).to_have_text("p:050")
    press(page, "Previous keys")
    expect(links.first).to_have_text("p:000")


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (f"{PERSIAN} {EMOJI} C:\\new".encode(), f"{PERSIAN} {EMOJI} C:\\new"),
        (b"a\r\nb\\r", "a\\r\nb\\\\r"),
        ("\ufeffé".encode(), r"\u{feff}é"),
        (b"\xff\x00\n\\", r"\xff\x00\n\\"),
        ("ad\u200dmin \u202egpj.exe\u2066".encode(), r"ad\u{200d}min \u{202e}gpj.exe\u{2066}"),
        (b"", ""),
    ],
    ids=["scripts", "crlf", "bom", "binary", "disguise", "empty"],
)
def test_an_edit_changes_no_byte_but_those_that_are_typed(page, cluster, value, shown):
    key = f"bytes:{value.hex()}"
    put(cluster, key, value)
    visit(page, cluster, key)
    assert page.locator("#seen pre").text_content() == shown
    press(page, "Edit the value")
    expect(field(page, "Value")).to_have_value(shown)
    field(page, "Value").press("Control+End")
    page.keyboard.type("!?")
    press(page, "Save")
    says(page, "Saved.")
    assert call(cluster, "GET", f"/v1/kv/default/{key}").content == value + b"!?"


def test_keys_of_any_script_and_any_bytes_are_found_and_created(page, cluster):
    put(cluster, f"{PERSIAN}{EMOJI}", b"v")
    visit(page, cluster)
    page.get_by_label("Key or prefix").fill(PERSIAN)
    press(page, "Find")
    expect(page.locator("#found a")).to_have_count(1)
    assert page.locator("#found a").text_content() == f"{PERSIAN}{EMOJI}"

    press(page, "New key")
    field(page, "Name of the key").fill(r"\xfe/../\q")
    page.get_by_label("Read escapes").check()
    press(page, "Create")
    says(page, r"\q is no escape")
    field(page, "Name of the key").fill(r"\xfe/../\n")
    press(page, "Create")
    expect(page.locator("#key-title h2")).to_have_text(r"\xfe/../\n")
    assert [item["key_base64"] for item in fetch(cluster, "/v1/kv/default?prefix=%fe")["items"]] == ["/i8uLi8K"]
    page.get_by_label("Key or prefix").fill(r"\xfe")
    page.get_by_label("Escapes", exact=True).check()
    press(page, "Find")
    expect(page.locator("#found a")).to_have_text([r"\xfe/../\n"])


def test_hostile_keys_and_values_stay_text(page, cluster):
    put(cluster, f"{HOSTILE}/../?#%+{'w' * 900}".encode() + b"\xff", f"{HOSTILE}\u202e{'w' * 50_000}".encode())
    command(cluster, "HSET", "hostile", HOSTILE, HOSTILE)
    visit(page, cluster, "hostile")
    press(row(page, HOSTILE), "Remove")
    expect(page.locator("#draft")).to_contain_text(HOSTILE)
    assert page.evaluate("document.images.length") == 0
    page.get_by_label("Key or prefix").fill("<img ")
    press(page, "Find")
    expect(page.locator("#found a")).to_have_count(1)
    page.get_by_role("link", name=HOSTILE).click()
    for part in "#copy-n1", "#seen":
        expect(page.locator(f"{part} pre")).to_contain_text(HOSTILE + r"\u{202e}")
    assert page.evaluate("[window.attacked, document.images.length]") == [None, 0]
    check_looks(page)


def test_the_keyboard_does_it_all_and_keeps_its_focus(page, cluster):
    for key in "kb:1", "kb:2":
        put(cluster, key, b"old")
    visit(page, cluster)
    page.get_by_label("Key or prefix").fill("kb:")
    page.keyboard.press("Enter")
    expect(page.locator("#found a")).to_have_count(2)
    for key in "Tab", "Tab", "Tab", "ArrowDown", "Enter":
        page.keyboard.press(key)
    expect(page.locator("#edit")).to_be_enabled()
    expect(page.locator(":focus")).to_have_text("kb:2")
    for key in "Tab", "Tab", "Tab", "Enter":
        page.keyboard.press(key)
    expect(page.locator(":focus")).to_have_text("Cancel")
    page.keyboard.press("Escape")
    expect(page.locator(":focus")).to_have_text("Delete the key")
    for key in "Shift+Tab", "Enter":
        page.keyboard.press(key)
    expect(field(page, "Value")).to_be_focused()
    page.keyboard.press("Home")
    page.keyboard.type("not so ", delay=200)
    for key in "Tab", "Enter":
        page.keyboard.press(key)
    expect(page.locator(":focus")).to_have_text("Edit the value")
    assert values(cluster, "kb:2") == ["not so old"]


def test_entries_and_forms_look_right_and_fit_a_phone(page, cluster):
    command(cluster, "HSET", "wide", "f" * 300, "v" * 3000, "", "", *[word for at in range(60) for word in (at, at)])
    visit(page, cluster, "wide")
    for opener in "Add an entry", "Delete the key":
        press(page, opener)
        check_looks(page)
        page.set_viewport_size({"width": 390, "height": 800})
        eventually(lambda: page.evaluate("document.documentElement.scrollWidth") <= 390)
        press(page, "Cancel")


def test_a_user_is_told_which_right_is_missing_and_keeps_the_typed_text(browser, tmp_path):
    with Nodes(tmp_path) as shop:
        login = {"username": "kim", "password": shop.user("kim", "read:default/cart:")["PASSWORD"]}
        with browser.new_context(ignore_https_errors=True, http_credentials=login) as context:
            context.set_default_timeout(PATIENCE * 1000)
            page = context.new_page()
            page.goto(f"https://{shop.host(1)}:8400/#keys/default/cart:7")
            expect(page.locator("#list-status")).to_contain_text("read:default")
            page.get_by_label("Key or prefix").fill("cart:")
            press(page, "Find")
            expect(page.get_by_text("0 keys")).to_be_visible()
            press(page, "Create the key")
            field(page, "Value").fill("milk")
            press(page, "Create")
            says(page, "write:default")
            expect(field(page, "Value")).to_have_value("milk")
