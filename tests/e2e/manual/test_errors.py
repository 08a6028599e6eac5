"""`errors.md` names every error whose message needs more words, and none that does not exist."""

import re
from http import HTTPStatus

import plain_errors
from pages import ROOT, read

# The types whose messages users see, by file.
ERRORS = {
    "cli/backup/src/error.rs": "ArchiveError",
    "cli/src/admission/user.rs": "UserError",
    "cli/src/admission/withdrawal.rs": "Unconfirmed",
    "cli/src/backup.rs": "BackupError",
    "cli/src/server.rs": "SetUpError",
    "cli/src/server/logging.rs": "NoFilter",
    "client/src/transaction/outcome.rs": "TransactionError",
    "client/src/admin/error.rs": "BucketProblem",
    "client/src/error.rs": "Error ConnectError SeedError",
    "client/src/kv/feed/cursor.rs": "FeedProblem",
    "client/src/kv/get.rs": "Conflict",
    "client/src/net/link.rs": "LinkError",
    "client/src/types/lock.rs": "LockError",
    "client/src/types/typed.rs": "TypedError",
    "gateway/src/redis/commands/call.rs": "CallError",
    "protocol/src/admission/users.rs": "AccessRefusal InvalidUserName",
    "protocol/src/admission/users/grant.rs": "InvalidGrant",
    "protocol/src/api/message.rs": "NotChanged",
    "protocol/src/membership/layout/change.rs": "LayoutRefusal MemberRefusal BucketRefusal",
    "protocol/src/membership/layout/keyspace.rs": "ClearRefusal",
    "protocol/src/membership/layout/rebuild.rs": "RebuildRefusal",
    "protocol/src/membership/layout/regions.rs": "RegionRefusal",
    "protocol/src/membership/layout/upgrade.rs": "UpgradeBlocker",
    "protocol/src/api/bucket.rs": "InvalidBucket",
    "protocol/src/paxos/state.rs": "Inapplicable",
    "protocol/src/quorum/level.rs": "InvalidLevel",
    "protocol/src/api/failure.rs": "Reason Shortfall Excess",
    "protocol/src/replica.rs": "Refusal",
    "protocol/src/client/op_ids.rs": "LanesExhausted",
    "client/rpc/src/hello.rs": "HelloRefusal HelloError",
    "client/rpc/src/kv.rs": "PeerTrouble",
    "client/rpc/src/login.rs": "LoginRefusal",
    "client/rpc/src/tls.rs": "FileError FileProblem",
    "client/rpc/src/tls_trouble.rs": "TlsTrouble",
    "server/src/admission/descriptors.rs": "TooFewFiles",
    "server/src/membership/join.rs": "JoinError",
    "server/src/server.rs": "ServeError",
    "server/src/store/migrate/format1/error.rs": "ConversionError",
    "server/src/store/directory/open_error.rs": "OpenError",
}
# Messages that only pass another one on.
WRAPPERS = {
    "..",
    "..: ..",
    "..: ... not applied",
    "bucket ..: ..",
    "refused: ..",
    "the node refused the connection: ..",
}


def messages(file, name):
    """The messages of a type, with two dots for what is filled in."""
    declaration = rf"^#\[derive[^\n]*\n(?:[# )][^\n]*\n)*(?:pub )?(?:enum|struct) {name}(?:;| \{{.*?^\}})"
    source = re.search(declaration, (ROOT / file).read_text(), re.S | re.M)
    assert source, f"{name} is not in {file}"
    for text in re.findall(r'#\[error\(\s*"((?:[^"\\]|\\.)*)"', source[0], re.S):
        yield re.sub(r"(\{[^}]*\})+", "..", re.sub(r"\\\n\s*", "", text).replace('\\"', '"'))


def first_column(heading):
    """The first cells of all tables whose first column has this heading."""
    tables = re.findall(rf"^\| {heading} \|.*\n.*\n((?:\|.*\n)+)", read("errors.md"), re.M)
    return [row.split("|")[1].strip() for table in tables for row in table.splitlines()]


def code_below(folder):
    files = (file for file in (ROOT / folder).rglob("*.rs") if file.name != "tests.rs")
    return "".join(file.read_text().split("#[cfg(test)]\nmod tests {")[0] for file in files)


def test_each_message_is_on_the_page():
    """A quotation stands for the message that it equals, or else for the only one that contains it."""
    said = {text for file, names in ERRORS.items() for name in names.split() for text in messages(file, name)}
    explained = set()
    plain = [quoted for row in plain_errors.ROWS for quoted in row]
    for quoted in re.findall(r"`(.*?)`", " ".join(first_column("the error says"))) + plain:
        meant = {quoted} & said or {text for text in said if quoted in text}
        assert len(meant) == 1, f"`{quoted}` must be part of one message, and is part of {meant or 'none'}"
        explained |= meant
    missing = sorted(said - explained - WRAPPERS)
    assert not missing, "docs/reference/errors.md lacks:\n" + "\n".join(missing)


def test_each_exit_code_is_on_the_page():
    assert first_column("code") == re.findall(r"^    \w+ = (\d+),", (ROOT / "cli/src/error/exit.rs").read_text(), re.M)


def test_each_first_word_of_a_redis_error_is_on_the_page():
    code = code_below("gateway/src/redis")
    words = re.findall(r'(?:[vV]erbatim|write_str)\(\s*(?:format!\()?"([A-Z]{3,}) ', code)
    words += re.findall(r'Kind::\w+.* => "([A-Z]+)"', code)
    assert {f"`{word}`" for word in words} == set(first_column("first word"))


def test_each_http_status_of_an_error_is_on_the_page():
    names = re.findall(r"StatusCode::([A-Z_]+)", code_below("gateway/src"))
    statuses = {413 if name == "PAYLOAD_TOO_LARGE" else HTTPStatus[name].value for name in names}
    assert {str(status) for status in statuses if status >= 400} == set(first_column("status"))
