"""`quorate load` stores the keys and values that an export's store had, or refuses with the option that does."""

import base64
import json
import os
import subprocess

import pytest

# As etcd 3.4 prints it: an empty value has no field, and the third key is no text.
ETCD = json.loads(
    '{"header":{"cluster_id":13137155742004768640,"member_id":11658882649291787497,"revision":5,"raft_term":2},"kvs":['
    '{"key":"YXBwL2VtcHR5","create_revision":3,"mod_revision":3,"version":1},'
    '{"key":"YXBwL3BvcnQ=","create_revision":2,"mod_revision":2,"version":1,"value":"ODA4MA=="},'
    '{"key":"Ymlu/g==","create_revision":4,"mod_revision":4,"version":1,"value":"/wA="}],"count":3}'
)
IN_ETCD = {b"app/empty": b"", b"app/port": b"8080", b"bin\xfe": b"\xff\0"}
CONSUL = [
    {"key": "app/", "flags": 0, "value": ""},
    {"key": "app/port", "flags": 0, "value": "ODA4MA=="},
    {"key": "app/zoë", "flags": 0, "value": "/wA="},
]
IN_CONSUL = {b"app/": b"", b"app/port": b"8080", "app/zoë".encode(): b"\xff\0"}
ITEMS = [
    {
        "pk": {"S": "USER#7"},
        "sk": {"N": "1"},
        "price": {"N": "12345678901234567890.10"},
        "more": {"M": {"S": {"L": [{"BOOL": False}, {"NULL": True}, {"S": ""}, {"B": "/w=="}]}}},
    },
    {"pk": {"S": "USER#7"}, "sk": {"N": "2"}, "a": {"SS": ['x"]']}, "b": {"NS": ["-1", "2.5"]}, "c": {"BS": ["AA=="]}},
]
IN_DYNAMODB = {
    b"USER#7:1": b'{"pk":"USER#7","sk":1,"price":12345678901234567890.10,"more":{"S":[false,null,"","/w=="]}}',
    b"USER#7:2": rb'{"pk":"USER#7","sk":2,"a":["x\"]"],"b":[-1,2.5],"c":["AA=="]}',
}


def scan(items, **more):
    return {"Items": items, "Count": len(items), "ScannedCount": 2, "ConsumedCapacity": None, **more}


def spellings(*documents):
    """JSON documents in one file: compact, indented as by Consul and by AWS, and as PowerShell's `>` saves them."""
    for options in {"separators": (",", ":")}, {"indent": "\t"}, {"indent": 4}:
        text = "".join(json.dumps(document, **options) + "\n" for document in documents)
        yield text.encode()
    yield text.replace("\n", "\r\n").encode("utf-16")
    yield text.replace("\n", "\r").encode()


def pairs(records):
    def field(holder, name):
        return holder[name].encode() if name in holder else base64.b64decode(holder[f"{name}_base64"])

    return {field(record, "key"): field(record["siblings"][0], "value") for record in records}


@pytest.fixture
def load(tmp_path):
    """Returns what `load --dry-run` says about some bytes, or about a JSON document."""

    def dry_run(content, *options, name="export.json"):
        (tmp_path / name).write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())
        command = [os.environ["QUORATE"], "load", name, "--dry-run", "--output", "json", *options]
        ran = subprocess.run(command, cwd=tmp_path, capture_output=True)
        assert ran.returncode in (0, 2), ran
        return json.loads(ran.stdout)

    return dry_run


def stored(said):
    assert said["exit"] == 0 and not said["warnings"], said
    return pairs(said["first_records"])


def refusal(said):
    assert said["exit"] == 2, said
    return said["error"]


def test_the_cluster_holds_what_the_stores_had(cluster, tmp_path):
    for name, export, options, expected in [
        ("etcd", ETCD, [], IN_ETCD),
        ("consul", CONSUL, [], IN_CONSUL),
        ("dynamodb", scan(ITEMS), ["--key-column", "pk,sk"], IN_DYNAMODB),
    ]:
        cluster.create_bucket(name)
        (tmp_path / name).write_text(json.dumps(export))
        cluster.cli("load", tmp_path / name, "--bucket", name, *options)
        dumped = cluster.cli("dump", "--bucket", name, "--format", "jsonl")
        assert pairs(map(json.loads, dumped.splitlines())) == expected


def test_every_form_of_etcd_is_decoded(load):
    header, kvs = ETCD["header"], ETCD["kvs"]
    over_http = [{name: str(value) for name, value in kv.items()} for kv in kvs]
    bare = [{"key": kv["key"], "value": kv.get("value")} for kv in kvs]
    pages = [{"header": header}, {**ETCD, "kvs": kvs[:1], "more": True}, {**ETCD, "kvs": kvs[1:]}]
    for documents in [ETCD], [dict(sorted(ETCD.items()))], [kvs], kvs, pages, [{**ETCD, "kvs": over_http}]:
        for content in spellings(*documents):
            assert stored(load(content)) == IN_ETCD
    assert stored(load(ETCD, "--key-column", "key")) == stored(load({**ETCD, "kvs": bare})) == IN_ETCD
    assert stored(load(bare, "--from", "etcd")) == IN_ETCD


def test_every_form_of_consul_is_decoded(load):
    over_http = [
        {"LockIndex": 0, "Key": it["key"], "Flags": 0, "Value": it["value"] or None, "CreateIndex": 7, "ModifyIndex": 7}
        for it in CONSUL
    ]
    by_hand = [{"key": "app/", "value": ""}, *({**it, "flags": 0.0} for it in CONSUL[1:])]
    for documents in [CONSUL], CONSUL, [over_http], [by_hand], [[], CONSUL[:1], [], CONSUL[1:]]:
        for content in spellings(*documents):
            assert stored(load(content)) == IN_CONSUL
    assert stored(load(CONSUL, "--key-column", "key")) == IN_CONSUL


def test_every_form_of_dynamodb_becomes_plain_json(load):
    pages = [scan([], NextToken="a"), scan(ITEMS[:1], LastEvaluatedKey={"pk": {"S": "USER#7"}}), scan(ITEMS[1:])]
    for documents in [scan(ITEMS)], pages, [{"Item": item} for item in ITEMS], ITEMS, [ITEMS]:
        for content in spellings(*documents):
            assert stored(load(content, "--key-column", "pk,sk")) == IN_DYNAMODB
        assert "--key-column PARTITION_KEY,SORT_KEY. The item has pk, sk" in refusal(load(content))
        assert "if the table has a sort key" in refusal(load(content, "--key-column", "pk"))
    assert stored(load({"Item": {"id": {"B": "/wA="}}}, "--key-column", "id")) == {b"\xff\0": b'{"id":"/wA="}'}
    assert stored(load(scan([{"count": {"N": "7"}}]), "--key-column", "count")) == {b"7": b'{"count":7}'}
    assert stored(load({"Item": {"S": "a"}}, "--key-column", "Item")) == {b"a": b'{"Item":"a"}'}


def test_a_form_that_is_not_read_is_named_with_a_way_that_works(load):
    by_key = ["--key-column", "pk,sk"]
    requests = {"shop": [{"PutRequest": {"Item": item}} for item in ITEMS]}
    assert "jq '.[][].PutRequest'" in refusal(load(requests, *by_key))
    assert "jq '.Responses[][]'" in refusal(load({"Responses": {"shop": ITEMS}, "UnprocessedKeys": {}}, *by_key))
    piped = {"pk": {"s": "a"}, "sk": {"n": "1"}, "old": {"bOOL": False}, "none": {"nULLValue": True}}
    assert "Data Pipeline; write --from dynamodb" in refusal(load(piped, *by_key))
    assert stored(load(piped, *by_key, "--from", "dynamodb")) == {b"a:1": b'{"pk":"a","sk":1,"old":false,"none":null}'}
    key = {"db": 0, "key": "tags", "ttl": 60, "type": "set", "value": ["a"]}
    for dump in key, [key], {"tags": {"type": "set", "value": ["a"]}}:
        for options in [], ["--key-column", "key"]:
            assert "quorate import" in refusal(load(dump, *options))
    assert json.loads(stored(load(key, "--key-column", "key", "--from", "plain"))[b"tags"]) == key


def test_base64_is_never_decoded_or_stored_on_a_guess(load):
    records = [{"key": "port", "value": "ODA4MA=="}]
    assert "--from consul" in refusal(load(records))
    assert stored(load(records, "--from", "consul")) == {b"port": b"8080"}
    assert stored(load(records, "--from", "plain")) == {b"port": b"ODA4MA=="}
    for doubtful in records[0], [{"key": "hash", "value": "/wA="}]:
        assert "looks like base64" in load(doubtful)["warnings"][0]
    assert "looks like base64" in load(records, "--key-column", "key")["warnings"][0]


def test_files_that_only_resemble_an_export_are_stored_as_written(load):
    words = {b"a": b"8080", b"b": b"true", b"c": b"milk", b"d": b""}
    assert stored(load([{"key": key.decode(), "value": value.decode()} for key, value in words.items()])) == words
    for row, options, key in [
        ({"key": "a", "flags": 1, "value": "no base64"}, ["key"], b"a"),
        ({"id": "a", "Items": ITEMS}, ["id"], b"a"),
        (ITEMS[0], ["pk.S"], b"USER#7"),
        (CONSUL[1], ["key", "--from", "plain"], b"app/port"),
    ]:
        assert json.loads(stored(load(row, "--key-column", *options))[key]) == row
    assert stored(load(scan([{"id": 7}]), "--key-column", "id")) == {b"7": b'{"id":7}'}
    assert "--key-column" in refusal(load({"kvs": [{"key": "port", "value": "8080"}]}))


def test_what_an_export_loses_brings_a_warning(load):
    for export, options, warning in [
        ({**ETCD, "more": True}, [], "the store has more keys"),
        (scan(ITEMS, LastEvaluatedKey=ITEMS[1]), ["--key-column", "pk,sk"], "the store has more keys"),
        ({**ETCD, "kvs": ETCD["kvs"][:1]}, [], "--keys-only"),
        ([{**ETCD["kvs"][1], "lease": 930453873572482056}], [], "without an expiry"),
        ([{**CONSUL[1], "flags": 42}], [], "flags"),
    ]:
        [said] = load(export, *options)["warnings"]
        assert warning in said


def test_an_export_that_is_cut_short_is_refused_wherever_it_ends(load):
    text = json.dumps({"Items": [{"a": {"N": "1"}}, {"a": {"N": "2"}}], "Count": 2}, separators=(",", ":")).encode()
    for length in range(1, len(text)):
        assert "cut short" in refusal(load(text[:length], "--key-column", "a"))


def test_a_refusal_names_the_line_and_the_cause(load):
    by_id = ["--key-column", "id"]
    deep = b'{"id":{"S":"a"},"b":' + b'{"L":[' * 9999 + b"]}" * 9999 + b"}"
    change = {"Metadata": {"WriteTimestampMicros": {"N": "1"}}, "Keys": {"id": {"S": "a"}}}
    for content, options, cause in [
        (b'// exported today\n[\n  {"key": "a", "value": "b"}\n]\n', [], ":1: a comment"),
        (b'/* exported\n * today */\n[{"id": 1}]\n', by_id, ":1: a comment"),
        (b'[{"id": 1},\n// more\n{"id": 2}]\n', by_id, ":2: a comment"),
        (json.dumps([{"id": 7, "name": "Kim", "price": float("nan")}], indent=2).encode(), by_id, ":5: `NaN`"),
        (b'[\r{\r"id": 7,\r"price": -Infinity}]', by_id, ":4: `Infinity`"),
        (b'[\n{"id": 7,\n"a": yes}]', by_id, ":3: not a record in JSON: expected value at column 6"),
        (b'[{"id": 1},\n{"id": 2},\n]', by_id, ":2: a comma"),
        (json.dumps(ETCD).encode()[:-1] + b",}", [], ":1: a comma"),
        (b"[]\n", by_id, "array or export is empty"),
        (b"[\n]\n", [], "array or export is empty"),
        ({"header": ETCD["header"]}, [], "array or export is empty"),
        (scan([]), by_id, "array or export is empty"),
        (b"REDIS0011\xfa\tredis-ver\x057.2.4\xff", [], "quorate import"),
        (b"REDIS0011\xfa\tredis-ver\x057.2.4\xff", ["--encoding", "windows-1252"], "quorate import"),
        (b"VALKEY080\xfa\nvalkey-ver", [], "quorate import"),
        (bytes(8) + b"\4" + bytes(7) + b"\xed\xda\x0c\xed\2", [], "etcdctl get"),
        (b'$ion_1_0 {Item:{id:"a"}}\n', by_id, "DynamoDB JSON"),
        (change, by_id, "incremental export"),
        (deep, by_id, 'the attribute "b" is not in DynamoDB JSON'),
        ([{"id": {"N": "1,2"}}], by_id, "is not in DynamoDB JSON"),
        ([{"id": {"BOOL": True}}], by_id, "cannot be a key"),
        (json.dumps(ETCD).encode() + b'\n{"error":"timeout"}', [], ":2: this object is no page"),
        ([*CONSUL, {"key": "a", "flags": 0, "value": "tea"}], [], "the value is not base64"),
        ([{"key": "a", "value_base64": "MQ=="}], ["--from", "consul"], "has no value"),
        (CONSUL, ["--from", "consul", *by_id], "leave out --key-column"),
        (CONSUL, ["--from", "consul", "--format", "csv"], "--from is for exports in JSON"),
    ]:
        assert cause in refusal(load(content, *options))


def test_an_array_may_end_its_lines_with_carriage_returns(load):
    for content in spellings([{"key": "user:7", "value": "Kim Lee"}]):
        assert stored(load(content)) == {b"user:7": b"Kim Lee"}


def test_a_key_may_have_several_fields(load):
    table, rows = b"day,Shop\n1,a:b\n2,a:b\n", [{"day": day, "Shop": "a:b"} for day in (1, 2)]
    for content, name in (table, "a.csv"), (rows, "a.json"), ({"rows": rows}, "a.json"):
        assert set(stored(load(content, "--key-column", "day,shop", name=name))) == {b"1:a:b", b"2:a:b"}
        assert "--key-separator" in refusal(load(content, "--key-column", "shop,day", name=name))
        said = load(content, "--key-column", "shop,day", "--key-separator", "/", name=name)
        assert set(stored(said)) == {b"a:b/1", b"a:b/2"}
    for content, name in (b'a;b;a,b\nx;y;z\n', "a.tsv"), ({"a": "x", "b": "y", "a,b": "z"}, "a.json"):
        assert set(stored(load(content, "--key-column", "a,b", name=name))) == {b"z"}


@pytest.mark.parametrize(
    ("before", "after", "script"),
    [
        ("[", "]", "q big --key-column key"),
        ('{"rows":[', "]}", "q big --key-column key"),
        ('{"header":{"raft_term":2},"kvs":[', "]}", "cat big | q -"),
    ],
)
def test_an_array_on_one_line_is_read_as_a_stream(tmp_path, before, after, script):
    """The line is longer than a line of JSON lines may be, and would not fit into the memory."""
    value, count = "A" * (1 << 19), 520
    with open(tmp_path / "big", "w") as file:
        for number in range(count):
            file.write(f'{"," if number else before}{{"key":"{number:04}","value":"{value}"}}')
        file.write(after)
    limited = 'q() { ulimit -d 204800; exec "$QUORATE" load --dry-run --output json "$@"; }; '
    environment = {**os.environ, "TOKIO_WORKER_THREADS": "2", "MALLOC_ARENA_MAX": "2", "TMPDIR": str(tmp_path)}
    try:
        said = subprocess.check_output(["sh", "-c", limited + script], cwd=tmp_path, env=environment)
    finally:
        (tmp_path / "big").unlink()
    assert json.loads(said)["records"] == count


def test_a_comma_behind_the_last_field_of_a_page_is_named(load):
    text = json.dumps(scan(ITEMS), indent=4).removesuffix("\n}") + ",\n}"
    assert "a comma at the end of an object" in refusal(load(text.encode(), "--key-column", "pk,sk"))
