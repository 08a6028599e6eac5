"""Each row of `errors.md` and `plain_errors.py` has a test that follows its advice, or a reason here why it has none.

A file `test_advice*.py` follows a row if it has one of the row's names as a string, letter for letter. The names are
the row's quotations, or such as `exit 4`, `-NOAUTH` and `HTTP 409`.
"""

import ast
import re
from pathlib import Path

import plain_errors
from pages import ROOT, read

FINALISES = "tests/e2e/redis/test_default_level.py::test_an_open_connection_is_linearizable_after_finalising"
MEMBERS, PLACES = "tests/e2e/manual/test_advice_members.py", "tests/e2e/storage/test_backup_places.py"
UNKNOWN, VALUES = "tests/e2e/consistency/test_unknown.py", "client/tests/client/values.rs"
IN_PART = "tests/e2e/storage/test_backup_instant.py::test_a_bucket_or_prefix_is_restored_into_the_running_cluster"
LOST_COPY = "tests/e2e/operations/test_availability.py::test_a_lost_copy_concerns_only_its_bucket"
REFUSED = "tests/e2e/storage/test_undo.py::test_a_wrong_key_or_time_or_a_changed_file_is_refused_before_any_write"
CONTENDED = "tests/e2e/clients/test_python.py::test_a_transaction_says_that_it_ran_out_of_time_or_has_ended"
UNDO = "tests/e2e/storage/test_undo_faults.py"
INPUTS, GUARDS = "tests/e2e/storage/test_backup_inputs.py", "tests/e2e/storage/test_backup_guards.py"
ADMIN, CLIENT_API = "tests/processes/admin.rs", "tests/processes/client_api"
OTHER_CONTENT = "tests/e2e/consistency/test_idempotency.py::test_the_same_text_with_other_content_is_refused"
PUBLIC = "tests/e2e/storage/test_backup_public_key.py::test_a_public_key_makes_backups_that_only_the_secret_key_reads"
USER_LIST = "tests/e2e/security/test_user_list.py"
# Rows that another test provokes and cures.
ELSEWHERE = {
    "list of users has expired": (
        f"{USER_LIST}::test_a_node_that_is_cut_off_refuses_users_until_the_setting_is_raised_or_it_is_back"
    ),
    "the change is made, but is not confirmed by": (
        f"{USER_LIST}::test_a_withdrawal_fails_while_a_member_has_not_confirmed_it"
    ),
    "the answer was lost, as the test asked": (
        "tests/e2e/consistency/test_worst_case.py::test_one_answer_is_lost_and_the_retry_applies_nothing"
    ),
    "is encrypted with another key": REFUSED,
    "give a new public key a new place": PUBLIC,
    "a public key only makes backups": PUBLIC,
    "has processed nothing from position": (
        "tests/e2e/clients/test_python_hosts.py::test_only_a_forced_trim_passes_a_consumer"
    ),
    "no backup is from": REFUSED,
    "a key is a line that begins with": f"{INPUTS}::test_a_line_that_is_no_usable_key_is_named",
    "a secret key stands where": f"{INPUTS}::test_a_key_in_place_of_its_file_is_never_printed",
    "the variable": f"{INPUTS}::test_a_mistyped_s3_setting_is_named_and_not_shown",
    "set TMPDIR to a directory with room": f"{GUARDS}::test_a_restore_that_cannot_hold_the_keys_deletes_none",
    "the restore would exceed a quota": f"{GUARDS}::test_a_restore_deletes_nothing_that_a_quota_would_keep_out",
    "which one to restore": f"{GUARDS}::test_the_backup_of_a_new_cluster_is_not_taken_for_that_of_the_lost_one",
    "the cluster is older than its nodes of 0.1.3": (
        "server/tests/wire.rs::a_refusal_of_an_unfinalised_cluster_of_the_last_release_says_what_to_do"
    ),
    "could not mark its data directory": FINALISES,
    "does not answer: start it, or give it up": FINALISES,
    "--again needs --backup": f"{UNDO}::test_an_undo_goes_on_only_with_the_number_of_its_backup",
    "may be incomplete: the warnings": (
        f"{UNDO}::test_a_partial_hash_that_a_client_has_changed_is_completed_only_by_name"
    ),
    "the transaction ran out of time": CONTENDED,
    "the transaction has ended": CONTENDED,
    "needs an upgraded cluster": "client/src/error/tests.rs::a_request_of_a_later_version_names_the_upgrade",
    "needs a node of 0.1.4 or later": (
        "tests/e2e/operations/test_upgrade.py::test_quorum_is_a_map_once_the_upgrade_is_finalised"
    ),
    "this operation takes no": f"{CLIENT_API}/options.rs::an_option_that_cannot_be_applied_is_refused",
    "the value and its type do not fit as JSON": f"{CLIENT_API}/typed.rs::a_value_that_is_no_json_is_not_written",
    "there is no such bucket": f"{ADMIN}::a_created_bucket_works_at_once_and_only_named_settings_must_match",
    "this cluster has a secret and no users": f"{ADMIN}::a_cluster_with_a_secret_demands_that_secret",
    "no answer before the deadline": (
        f"{ADMIN}::a_majority_creates_a_bucket_and_a_failure_says_whether_the_bucket_may_exist"
    ),
    "HTTP 410": "tests/e2e/http/test_http_options.py::test_a_batch_that_arrives_twice_runs_once",
    "the node no longer keeps the version": (
        "tests/processes/collections.rs::a_list_is_streamed_from_one_version_and_read_again_if_that_is_gone"
    ),
    "exit 1": f"{PLACES}::test_a_refusal_is_not_waited_out",
    "exit 7": "tests/e2e/manual/test_advice_clients.py::test_a_write_without_an_answer_is_repeated_under_its_id",
    "-UNKNOWN": f"{UNKNOWN}::test_settle_says_what_became_of_an_unknown_write",
    "-MOVED": "tests/e2e/redis/test_cut_off.py::test_no_command_of_a_cluster_client_fails_or_counts_twice",
    "HTTP 422": OTHER_CONTENT,
    "its idempotency key was used for a write with other content": OTHER_CONTENT,
    "HTTP 504": f"{UNKNOWN}::test_a_write_is_sent_again_after_504_and_applied_once",
    "*replace*": "tests/e2e/manual/test_advice_directories.py::test_a_damaged_directory_is_replaced",
    "*give up*": f"{MEMBERS}::test_one_message_leads_to_the_next_until_a_lost_node_is_replaced",
    "*recover*": f"{MEMBERS}::test_recover_keeps_what_the_last_copy_has",
    "has no disk space left": (
        "tests/e2e/storage/test_disk.py::test_every_kind_of_delete_works_and_half_of_them_make_room"
    ),
    "the place of the backups cannot be used": f"{PLACES}::test_a_refusal_is_not_waited_out",
    "has no root certificates": f"{PLACES}::test_only_tls_needs_root_certificates",
    "no later backup can build on it": IN_PART,
    "which one is to replace the data": (
        "tests/e2e/storage/test_backup_guards.py::test_a_restore_overwrites_only_when_told_to"
    ),
    "so it is not retired": "tests/e2e/storage/test_backup_guards.py::test_no_cluster_displaces_the_backups_of_another",
    "keys or prefixes already": "tests/e2e/clients/test_python.py::test_many_watches_become_one",
    "It has all other buckets": LOST_COPY,
    "may still serve the removed bucket": LOST_COPY,
    "cannot be rebuilt: without its copies": (
        "protocol/src/membership/layout/rebuild.rs"
        "::a_node_is_not_rebuilt_where_that_could_lose_acknowledged_writes_or_is_a_mistake"
    ),
    "the backup has no keys in": IN_PART,
    "name another target with --into": IN_PART,
    "somebody else has made backup": (
        f"{PLACES}::test_the_first_of_two_backups_stays_with_or_without_conditional_writes"
    ),
    "has no room for a converted copy": (
        "server/src/store/migrate/format1/tests.rs::a_full_disk_leaves_format_1_and_gives_the_room_back"
    ),
    "the node is overloaded": (
        "tests/processes/overload.rs::a_request_beyond_the_limit_is_refused_at_once_and_taken_later"
    ),
    "reached the request too late": (
        "tests/processes/zombie.rs::a_put_that_waited_in_a_stopped_node_does_nothing_when_the_node_goes_on"
    ),
    "has a damaged file": (
        "tests/processes/bad_input/data_directory.rs"
        "::a_damaged_table_file_is_named_and_replaced_from_the_other_replicas_once_all_are_up"
    ),
    "the context has more than": (
        "protocol/src/replica/tests.rs::a_context_that_grew_too_long_is_refused_until_its_client_reads_again"
    ),
    "siblings; merge them and put the result": (
        f"{VALUES}::siblings_are_told_and_resolved_with_the_context_of_their_read"
    ),
    "linearizable writes in flight": (
        "protocol/src/client/op_ids.rs::every_lane_is_used_once_and_more_operations_are_refused"
    ),
}
# Rows that no test both provokes and cures: why not, and the test that does what the cure leads to.
TYPED = f"{VALUES}::siblings_without_a_resolver_and_values_of_another_type_are_typed_errors"
CURE_ONLY = {
    "is not of the expected type": ("only Rust programs get it; the test does, and then reads another key", TYPED),
    "cannot be written as JSON": (
        "only Rust programs get it",
        f"{VALUES}::an_update_merges_siblings_and_replaces_what_it_has_read",
    ),
    "others were updating": (
        "only Rust programs get it",
        "client/tests/client/linearizable.rs"
        "::many_updates_of_one_key_that_name_no_level_come_to_their_turn_and_lose_nothing",
    ),
    "the store failed": (
        "the disk must fail after the database is open, and before the node listens",
        "tests/e2e/manual/test_advice_starts.py::test_a_full_disk_gets_space",
    ),
    "cannot record requests": (
        "the disk must fill up between the start of the command and that of its nodes",
        "tests/e2e/consistency/test_your_program.py::test_three_kinds_of_keys_are_told_apart",
    ),
    "keys cannot be placed": (
        "the check of the configuration refuses first",
        f"{MEMBERS}::test_a_node_alone_gets_company_before_it_leaves",
    ),
}
# Rows that advise nothing, or only to report a bug.
NO_ADVICE = {"exit 0", "exit 3", "exit 9", "HTTP 404", "-NOTBUSY", "found the request malformed"}
LISTED = {*ELSEWHERE, *CURE_ONLY, *NO_ADVICE}


def rows():
    """The names and the last cell of each row of each table."""
    yield from ((set(names), "what the message says") for names in plain_errors.ROWS)
    for heading, table in re.findall(r"^\| (.*?) \|.*\n\|---.*\n((?:\|.*\n)+)", read("errors.md"), re.M):
        prefix = {"code": "exit ", "first word": "-", "status": "HTTP "}.get(heading, "")
        for row in table.splitlines():
            _, first, *_, cure, _ = map(str.strip, row.split("|"))
            yield {prefix + name for name in re.findall(r"`(.*?)`", first) or [first]}, cure


def strings_of_tests():
    here = Path(__file__)
    trees = (ast.parse(file.read_text()) for file in here.parent.glob("test_advice*.py") if file != here)
    return {node.value for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Constant)}


def test_each_row_has_a_test():
    followed = strings_of_tests() | LISTED
    missing = [names for names, _ in rows() if not names & followed]
    assert not missing, f"follow these rows in test_advice*.py, or name their test in ELSEWHERE: {missing}"


def test_rows_without_a_test_advise_nothing():
    assert all(not cure or "report it" in cure for names, cure in rows() if names & NO_ADVICE)


def test_the_rows_and_tests_that_are_named_exist():
    assert LISTED <= {name for names, _ in rows() for name in names}
    for test in *ELSEWHERE.values(), *(test for _, test in CURE_ONLY.values()):
        file, name = test.split("::")
        assert f" {name}(" in (ROOT / file).read_text(), test
