"""Lua scripts: their answers beside those of a real Redis, their sandbox, and their limits."""

import hashlib
import random
import re
from pathlib import Path

import pytest

from conftest import eventually
from resp import encode
from script import Step
from test_differential import SEED, compare

SECTIONS = dict(it.split("\n", 1) for it in Path(__file__).with_name("scripts.txt").read_text().split("\n## ")[1:])


def sha(text):
    return hashlib.sha1(text.encode()).hexdigest()


def step(*words):
    made = Step(f"redis7: {words}")
    made.words = [str(word).encode() for word in words]
    return made


@pytest.mark.parametrize("heading", SECTIONS)
def test_scripts_answer_as_in_redis(cluster, real_redis, heading):
    texts = [re.sub("^=", "return ", it) for it in re.split(" ; |\n", SECTIONS[heading].strip())]
    for protocol in 2, 3:
        compare(real_redis, cluster.port(), [step("EVAL", it, 2, "a", "b", 1, "x") for it in texts], protocol)


def test_the_commands_of_scripts_answer_as_in_redis(cluster, real_redis):
    text = "return redis.call('incr', 'a')"
    name, other = sha(text), sha("return 2")
    shebangs = ["lua", "lua flags=no-writes", "lua flags=allow-oom,no-cluster", "js", "lua x=1", "lua flags=x"]
    lines = [
        f'SCRIPT FLUSH ; EVALSHA {name} 0 ; SCRIPT LOAD "{text}" ; SCRIPT LOAD "{text}" ; EVALSHA {name.upper()} 0',
        f'EVALSHA_RO {name} 0 ; EVAL_RO "return 2" 0 ; EVALSHA {other} 0 ; SCRIPT EXISTS {name} x {other} {"0" * 40}',
        f"SCRIPT FLUSH ASYNC ; SCRIPT EXISTS {name} {other} ; SCRIPT FLUSH x ; SCRIPT KILL ; SCRIPT LOAD ( ; SCRIPT",
        'EVAL "" ; EVAL "" 0 ; EVAL "" -1 ; EVAL "" 2 a ; EVAL "" x ; EVALSHA x x ; EVAL #!lua 0 ; SCRIPT LOAD',
        f'MULTI ; SCRIPT LOAD "{text}" ; EVALSHA {name} 0 ; EVALSHA {other} 0 ; EVAL error() 0 ; GET a ; EXEC',
        *(f'{command} "#!{it}\\n{text}" 0' for it in shebangs for command in ("EVAL", "EVAL_RO")),
    ]
    compare(real_redis, cluster.port(), [Step(f"redis7: {it}") for line in lines for it in line.split(" ; ")])


def test_random_patterns_match_as_in_redis(cluster, real_redis):
    text = """
        local s, p = unpack(ARGV)
        local function all() local t = {} for a, b in s:gmatch(p) do t[#t + 1] = {a, b} end return t end
        local function try(...) local t = {pcall(...)} return t[1] and t end
        return {try(s.find, s, p), try(s.match, s, p, 2), try(s.gsub, s, p, '<%0%1>'), try(all)}"""
    pieces = r"a b . . %a %D %s [ab] [^a] [a-c%d] []] * + - ? ^ $ (.) (a*) ((.)b?) () %1 %b() %bbb %f[%w] %("
    chance = random.Random(SEED)

    def some(items, most):
        return "".join(chance.choices(items, k=chance.randint(0, most)))

    steps = [step("EVAL", text, 0, some("aabb1 ()]^", 9), some(pieces.split(), 4)) for _ in range(1_000)]
    for start in range(0, len(steps), 200):
        compare(real_redis, cluster.port(), steps[start : start + 200])


def test_a_script_leaves_nothing_for_the_next(cluster):
    redis = cluster.connect()
    look = "return {rawget(_G, 1) or next(_G) or string[1] or string.x or KEYS.x or 0, cjson.encode(1 / 8), false}"
    for text in [
        "table.insert(_G, 1)",
        "table.insert(string, 1)",
        "rawset(string, 'x', 1)",
        "getmetatable('').__index.x = 1",
        "loadstring('string.x = 1')()",
        "KEYS.x = 1 cjson.encode_number_precision(1) redis.setresp(3)",
    ]:
        redis("EVAL", text, 0)
        assert redis("EVAL", look, 0) == [0, "0.125", None], text
    for name in "os", "loadfile", "package", "print", "getfenv", "setfenv", "newproxy":
        assert "nonexistent global" in redis("EVAL", f"return {name}", 0)
    bytecode = redis("EVAL", "return string.dump(function() return 1 end)", 0).encode("latin-1")
    assert redis("EVAL", bytecode, 0).startswith("-ERR Error compiling")
    assert redis("EVAL", "return loadstring(ARGV[1]) == nil", 0, bytecode) == 1


@pytest.mark.parametrize(
    "text",
    [
        "while true do pcall(spin) end",
        "xpcall(spin, spin)",
        "xpcall(error, spin)",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "coroutine.wrap(spin)()",
        "while true do redis.pcall('get', 'killed') end",
        "while true do string.rep('', 2^31 - 1) end",
        "string.find(('a'):rep(99), ('a*'):rep(30) .. 'b')",
        "string.gsub(('a'):rep(99), ('a-'):rep(30) .. 'b', '')",
        "table.sort({1, 2}, spin)",
    ],
)
def test_an_endless_script_can_be_killed(cluster, text):
    redis, other = cluster.connect(), cluster.connect()
    redis.send(encode("EVAL", f"local function spin() while true do end end redis.call('set', 'killed', 1) {text}", 0))
    eventually(lambda: other("SCRIPT", "KILL") == "OK")
    assert redis.read()[1].startswith("-ERR Script killed")
    assert other("GET", "killed") is None


def test_others_are_served_until_an_endless_script_is_stopped(cluster):
    redis, other = cluster.connect(), cluster.connect()
    redis.send(encode("EVAL", "redis.call('set', KEYS[1], 1) while true do end", 1, "endless"))
    for count in range(1, 20):
        assert other("EVAL", "return redis.call('incr', KEYS[1])", 1, "served") == count
        assert other("GET", "endless") is None
    assert other("EVAL", "return redis.call('incr', KEYS[1])", 1, "endless") == 1
    assert redis.read()[1] == "-ERR a script runs for at most 5 s; not applied"


@pytest.mark.parametrize(
    "text",
    [
        "local t = {} while true do t[#t + 1] = big .. #t end",
        "while true do pcall(function() big = big .. big end) end",
        "coroutine.resume(coroutine.create(function() big:rep(1e5) end))",
        "local t = {big} t[2], t[3] = t, t return t",
        "local t = {big} t[2], t[3] = t, t pcall(cmsgpack.pack, t)",
        "local t = {} for i = 1, 999 do t[i] = big end redis.pcall('rpush', 'l', unpack(t))",
        "for i = 1, 1e9 do redis.pcall('set', i, 1) end",
    ],
)
def test_a_script_that_grows_without_end_is_not_applied(cluster, text):
    redis = cluster.connect()
    answer = redis("EVAL", f"local big = ('x'):rep(1e5) redis.call('set', 'grown', 1) {text}", 0)
    assert re.match("-(ERR|OVERLOADED) .*; not applied", answer)
    assert redis("EVAL", "return redis.call('exists', 'grown')", 0) == 0


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("local t = {} t[1] = t return t", "reached lua stack limit"),
        ("local t = {} t.map = {t} return t", "reached lua stack limit"),
        ("local t = {} t.set = {[t] = true} return t", "reached lua stack limit"),
        ("local t = {} t.t = t cjson.encode(t)", "excessive nesting"),
        ("cjson.decode(('['):rep(1e5))", "too many nested"),
        (r"cmsgpack.unpack(('\145'):rep(1e5))", "Too many nested"),
        (r"cmsgpack.unpack(('\160'):rep(1e5))", "too many return values"),
        ("string.find(('a'):rep(1e5), ('a?'):rep(1e5))", "pattern too complex"),
        ("local function f() string.gsub('a', 'a', f) end f()", "stack"),
        ("local t = {} t.t = t local function f(n) assert(n < 180 or cjson.encode(t)) "
         "assert(pcall(f, n + 1)) end f(1)", "nesting"),
        ("local function f() coroutine.wrap(f)() end f()", "stack"),
        ("unpack({}, -2^31, 2^31 - 1)", "too many results"),
        ("table.insert({}, -2^31, 1)", "out of bounds"),
        ("local t = {} for i = 1, 7995 do t[i] = 'x' end redis.call(unpack(t))", "too many values"),
    ],
)
def test_deep_and_wide_values_are_errors(cluster, text, error):
    assert error in str(cluster.connect()("EVAL", text, 0))
