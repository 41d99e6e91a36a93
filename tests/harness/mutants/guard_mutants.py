"""Guards that random schedules seldom reach, each with the test that fails without it."""

import contextlib
import io
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from tests.harness.mutants.gate_mutants import UNGATED
from tests.harness.mutants.planting import Mutant

_TESTS: Final = Path(__file__).parents[2]
_PATHS: Final = "simulation/test_link_paths.py"
_WRITES: Final = "simulation/network/test_write_rounds.py"
_TAKEOVERS: Final = "simulation/network/service_logs/test_log_takeovers.py"
_GROUPS: Final = "simulation/test_many_groups.py"
_LOG_COMMANDS: Final = "simulation/network/service_logs/test_log_commands.py"
_SHARED: Final = "simulation/test_shared_transactions.py"
_ROUNDS: Final = "simulation/test_state_rounds.py"


class GuardReport(NamedTuple):
    """As a simulation's report: `check` is empty unless the test failed."""

    seed: int
    check: str
    what: str
    test_id: str


@dataclass(frozen=True, slots=True)
class GuardTest:
    """A test below `tests`, in the place of a simulation. It ignores the seed."""

    file: str
    name: str

    @property
    def path(self) -> Path:
        return _TESTS / self.file

    def __call__(self, seed: int) -> GuardReport:
        """Run it in this process, where the mutant is planted."""
        test_id = f"{self.path}::{self.name}"
        with contextlib.redirect_stdout(io.StringIO()) as output:
            # Assertions cannot be rewritten in the modules that are already imported.
            code = pytest.main([test_id, "-qx", "--assert=plain", "-p", "no:cacheprovider"])
        if code not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            raise RuntimeError(f"{test_id} did not run:\n{output.getvalue()}")
        check = self.name if code == pytest.ExitCode.TESTS_FAILED else ""
        return GuardReport(seed, check, output.getvalue(), test_id)


GUARDS: Final = {
    Mutant(  # found in the real code
        "move: a guest starts at the target before that is noted",
        "streams.move.target.takeover:_start",
        "notes.mark_started(move_id)",
        "pass",
    ): GuardTest(
        "system/link/test_move_guest.py",
        "test_a_guest_that_outlived_its_target_s_node_does_not_resume_on_its_old_disk",
    ),
    Mutant(
        "failover: a silent node agrees",
        "streams.mirror.admin.region:MirrorRegion.survey",
        "*theirs], silent,",
        "*theirs], [],",
    ): GuardTest(_GROUPS, "test_nothing_fails_over_past_a_silent_node_unless_it_is_forced"),
    Mutant(
        "failover: a command for another region is carried out",
        "streams.mirror.admin.region:MirrorRegion.require_own",
        "target != self.name",
        "False",
    ): GuardTest(_GROUPS, "test_nothing_fails_over_past_a_silent_node_unless_it_is_forced"),
    Mutant(
        "pacing yields to a delay that is not its own",
        "transport.amst.queue_control:QueueControl._steer",
        "(1 - cost_max) * hold.best_bytes_s",
        "0",
    ): GuardTest("unit/test_queue_control.py", "test_a_route_that_changes_is_filled_again"),
    Mutant(
        "a stream that retires takes frames",
        "transport.amst.scheduler:SendScheduler.has_room",
        "not state.is_retiring and ",
        "",
    ): GuardTest("unit/test_amst_scheduler.py", "test_a_stream_that_retires_takes_no_copy"),
    Mutant(
        "what is reported while it waits is sent all the same",
        "transport.amst.scheduler:SendScheduler._first",
        "queue[0].is_reported",
        "queue[0].is_reported is None",
    ): GuardTest(
        "unit/test_amst_scheduler.py",
        "test_what_is_reported_while_it_waits_to_be_sent_again_is_not_sent",
    ),
    Mutant(  # found in the real code
        "a copy is sent when the frame was queued anew",
        "transport.amst.scheduler:SendScheduler._take_copy",
        "and len(piece.holders) <= piece.copies",
        "",
    ): GuardTest(
        "unit/test_amst_scheduler.py", "test_a_frame_that_is_queued_again_loses_its_pending_copy"
    ),
    Mutant(
        "a stalled stream is never given up",
        "transport.amst.scheduler:SendScheduler.poll",
        "> stall_ns",
        "> stall_ns * 1_000",
    ): GuardTest(
        "unit/test_amst_scheduler.py",
        "test_a_stream_that_holds_a_frame_and_does_nothing_is_given_up",
    ),
    Mutant(
        "a silent stream is given up without a race",
        "transport.amst.doubt:Doubt._is_decided",
        " and self._trial.is_reported",
        "",
    ): GuardTest(_PATHS, "test_a_thin_link_behind_a_proxy_is_not_taken_for_lost"),
    Mutant(
        "a path wins by its handshake alone",
        "transport.aio.probing:delivers_within",
        "not counts.endswith(_COUNT.pack(_SAMPLE_BYTES))",
        "False",
    ): GuardTest(_PATHS, "test_a_nearer_path_has_to_carry_data_too"),
    Mutant(
        "a stream is doubted while the whole path is silent",
        "transport.amst.doubt:Doubt._is_silent",
        " or self.echoed_ns <= state.silent_since_ns",
        "",
    ): GuardTest(_PATHS, "test_a_path_that_pauses_causes_no_dial"),
    Mutant(
        "a session goes on although the peer takes no more streams",
        "transport.aio.stream_pool:StreamPool.on_stream_end",
        "+= stream.has_stalled",
        "+= 0",
    ): GuardTest(_PATHS, "test_streams_that_the_peer_still_counts_do_not_keep_new_ones_out"),
    Mutant(
        "only the first partition of an event holds its offset back",
        "streams.worker.faust_driver:_Consumer.fetch",
        "needs_ack=True",
        "needs_ack=False",
    ): GuardTest(_ROUNDS, "test_a_stuck_partition_is_not_committed_and_holds_up_no_other"),
    Mutant(
        "an offset that the consumer has skipped passes for a marker",
        "streams.state.partitions.applying.record_steps:next_step",
        "position < record.offset",
        "position + 1 < record.offset",
    ): GuardTest(
        _ROUNDS, "test_a_single_record_that_another_node_has_consumed_is_not_taken_for_a_marker"
    ),
    Mutant(
        "a round publishes repairs that are in no snapshot",
        "streams.state.merged.publisher:MergedPublisher._write_round",
        "await self._save_repairs()",
        "pass",
    ): GuardTest(
        "simulation/test_merged_topic.py",
        "test_state_from_a_peer_is_published_once_a_kill_cannot_undo_it",
    ),
    Mutant(
        "a round publishes before its verdicts are durable",
        "streams.state.merged.publisher:MergedPublisher._write_round",
        "await self.owned.amender.store_verdicts()",
        "pass",
    ): GuardTest(_ROUNDS, "test_a_partition_whose_verdicts_are_not_durable_is_published_later"),
    Mutant(
        "a shared writer overlooks a takeover",
        "connectors.kafka.producer.shared_writer:KafkaSharedWriter._check_at",
        "!= self._takeover_epoch",
        "is False",
    ): GuardTest(_SHARED, "test_a_replaced_coordinator_does_not_hide_a_successor"),
    Mutant(
        "a zombie shares again after it has opened another writer",
        "connectors.kafka.producer.shared_writer:KafkaSharedWriter._has_committed_since_noting",
        "> self._noted_s",
        "> 0",
    ): GuardTest(_SHARED, "test_a_zombie_cannot_share_through_a_new_writer"),
    Mutant(
        "a successor does not wait for a shared transaction that has no records yet",
        "connectors.shared_transactions:SharedTransactions._fence",
        "if (self._topic, partition) in tps",
        "if not tps",
    ): GuardTest(_SHARED, "test_a_replaced_coordinator_does_not_hide_a_successor"),
    Mutant(
        "a successor relies on a fence that began before it took the partition's id",
        "connectors.shared_transactions:SharedTransactions._fence",
        "self._served_count = number",
        "self._served_count = self._call_count",
    ): GuardTest(_SHARED, "test_a_takeover_does_not_rely_on_a_fence_that_began_before_it"),
    Mutant(
        "a takeover prefers its own copy to a longer one",
        "streams.service_logs.membership:Survey.best",
        "c.has_content_of(best)",
        "c.lineage == best.lineage",
    ): GuardTest(_TAKEOVERS, "test_entries_that_one_region_confirmed_spread_without_their_origin"),
    Mutant(
        "a takeover needs no force without a target",
        "streams.service_logs.membership:Survey.check_lossless",
        "self.unreachable.keys() &",
        "set() &",
    ): GuardTest(_TAKEOVERS, "test_entries_that_one_region_confirmed_spread_without_their_origin"),
    Mutant(
        "a target confirms entries that it lacks",
        "streams.service_logs.progress:Progress.covers",
        "goal.epoch in (0, self.epoch)",
        "self.last_index + 1 == goal.last_index or goal.epoch in (0, self.epoch)",
    ): GuardTest(
        "unit/test_log_progress.py", "test_a_target_that_lacks_one_entry_does_not_confirm_it"
    ),
    Mutant(
        "two takeovers merge silently",
        "streams.service_logs.epochs:Lineage.conflicts_with",
        "earlier >= self.epoch",
        "earlier.number >= self.epoch.number",
    ): GuardTest(_TAKEOVERS, "test_two_takeovers_in_a_cut_show_until_one_is_forced"),
    Mutant(
        "a takeover checks only once that it loses nothing",
        "streams.service_logs.io.takeover:Takeover._carry_out",
        "survey.check_lossless(best, best.lineage.epoch.origin)",
        "pass",
    ): GuardTest(
        "simulation/races/test_log_races.py", "test_a_takeover_that_is_cut_off_loses_no_entry"
    ),
    Mutant(
        "an append overlooks one that came in between",
        "streams.service_logs.io.appends:_write_entries",
        "if history.index.new_entries(batch):",
        "if False:",
    ): GuardTest("simulation/races/test_log_races.py", "test_appends_of_two_leaders"),
    Mutant(
        "an abort and a handover look for each other only before they are stored",
        "streams.mirror.cutover.departures:Departures.record",
        "request.action)\n        self._check(departure, request)",
        "request.action)",
    ): GuardTest(
        "simulation/races/test_cutover_races.py", "test_an_abort_and_a_handover_never_both_succeed"
    ),
    Mutant(  # found in the real code
        "an abort overlooks a promotion on another node of the target",
        "streams.mirror.admin.coordinator:Coordinator.enter",
        "record = await self._win_abort(record)",
        "pass",
    ): GuardTest(
        "simulation/races/test_cutover_races.py", "test_an_abort_and_a_handover_never_both_succeed"
    ),
    Mutant(
        "a table's sum leaves out the keys",
        "streams.mirror.inspection.table_sum:TablePass.add",
        "shared + hashing.value(value)",
        "hashing.value(value)",
    ): GuardTest(
        "simulation/test_binary_keys.py", "test_a_failback_and_verify_compare_whole_tables"
    ),
    Mutant(
        "a node's earlier probes do not count against the budget",
        "streams.links.io.probe_budget:ProbeBudget.reserve",
        "counts.get(self._own_key, 0)",
        "0",
    ): GuardTest("simulation/network/test_probe_budget.py", "test_the_probes_of_one_node_add_up"),
    Mutant(
        "a load overwrites a key that was written after its comparison",
        "dwcp.client.key_admin:DumpLoader._create",
        '"expected": 0',
        '"expected": None',
    ): GuardTest("simulation/network/test_key_admin.py", "test_a_load_yields_to_a_racing_writer"),
    Mutant(
        "a forced promotion from the wrong region succeeds",
        "streams.mirror.admin.region:MirrorRegion.takes_only_own_topics",
        " and not senders",
        "",
    ): GuardTest(
        "simulation/network/test_linked_runbook.py",
        "test_a_forced_failover_that_names_the_wrong_region_is_refused",
    ),
    Mutant(
        "a late subscriber misses the settings that arrive while it reads",
        "streams.settings_topic:SettingsView._tell_latecomers",
        "ranges[-1].to_offset < self.next_offset",
        "False",
    ): GuardTest(
        "simulation/test_settings_view.py",
        "test_a_late_subscriber_is_told_all_in_order_and_the_others_nothing_twice",
    ),
    Mutant(
        "tickets ignore that the former leader's clock was ahead",
        "streams.consensus.lock_queues:LockQueues._next_ticket",
        "max(now_us, queue[-1].ticket + 1)",
        "now_us",
    ): GuardTest(
        "simulation/test_lock_tickets.py", "test_the_order_outlasts_a_clock_that_was_ahead"
    ),
    Mutant(  # found in the real code
        "a manifest covers a dead letter under way",
        "streams.state.partitions.owning.snapshot_taker:SnapshotTaker._flush",
        "await self._applier.letters.write()",
        "pass",
    ): GuardTest(
        "simulation/test_floods.py",
        "test_no_snapshot_covers_a_record_before_its_dead_letter_is_written",
    ),
    Mutant(  # found in the real code
        "goodbye right behind hello breaks the protocol",
        "transport.session.handshake:Greeting.feed",
        "elif first.type is not FrameType.HELLO:",
        "elif first.type is not FrameType.HELLO or rest:",
    ): GuardTest("unit/test_session_handshake.py", "test_a_peer_may_leave_right_after_its_hello"),
    Mutant(
        "fields: equal stamps, the later arrival wins",
        "streams.state.crdt.field_types:Register.apply",
        "version < self.version",
        "version.stamp < self.version.stamp",
    ): GuardTest(
        "unit/test_state_entity.py", "test_at_equal_stamps_the_greater_region_wins_a_field"
    ),
    Mutant(
        "a restore forgets what the consumer left out",
        "streams.state.partitions.owning.partition:OwnedPartition.recover",
        "if self.positions[topic] < delivered[topic]:",
        "if False:",
    ): GuardTest(
        "simulation/test_log_trouble.py",
        "test_what_arrives_while_a_restore_asks_for_the_end_is_no_cut_log",
    ),
    Mutant(
        "keyed: any cache of the peer is resumed",
        "transport.hde.keyed:KeyedEncoder._confirmed_steps",
        " and theirs.cache_id == ours.cache_id",
        "",
    ): GuardTest(
        "unit/test_hde_resuming.py", "test_another_cache_with_as_many_steps_is_not_resumed"
    ),
    Mutant(
        "keyed: a template that got lost is resumed",
        "transport.hde.kernel.cache:Cache.rewind",
        "source.step_count < step_count",
        "True",
    ): GuardTest("unit/test_hde_resuming.py", "test_both_kernels_go_back_and_sweep_alike"),
    Mutant(
        "keyed: templates stay after a lost sweep has packed entries again",
        "transport.hde.kernel.cache:Cache._drop_templates",
        "if dropped:",
        "if False:",
    ): GuardTest("unit/test_hde_resuming.py", "test_both_kernels_go_back_and_sweep_alike"),
    Mutant(
        "keyed: a sweep of another cache is followed",
        "transport.hde.keyed:KeyedDecoder._sweep",
        " or position != self.position",
        "",
    ): GuardTest("unit/test_hde_resuming.py", "test_a_receiver_refuses_a_sweep_of_another_cache"),
    Mutant(
        "keyed: a cache that gave a wrong unit is offered again",
        "transport.session.inbound:InboundSession.refuse_epoch",
        "self._flow.keyed.forget()",
        "pass",
    ): GuardTest(
        "unit/test_hde_resuming.py",
        "test_a_wrong_base_is_refused_and_heals_even_if_the_refusal_is_lost",
    ),
    Mutant(
        "keyed: deleted entities stay in a link's cache",
        "streams.state.gossip.sending.sweeper:CacheSweeper._is_visible",
        " and entity.is_visible",
        "",
    ): GuardTest(
        "simulation/test_kept_deltas.py",
        "test_deleted_entities_leave_both_caches_and_a_long_cut_frees_them",
    ),
    Mutant(
        "keyed: withheld entities stay in a link's cache",
        "streams.state.gossip.sending.sweeper:CacheSweeper._choose",
        "is_allowed and ",
        "",
    ): GuardTest(
        "simulation/test_kept_deltas.py",
        "test_a_forwarder_resumes_nothing_that_the_origin_now_withholds",
    ),
    Mutant(
        "writes: duplicates of a key share a turn",
        "streams.state.writes.path:WritePath._prepare",
        "Mode.EXCLUSIVE",
        "Mode.ENTER",
    ): GuardTest(_WRITES, "test_duplicates_in_a_round_count_once"),
    Mutant(
        "writes: a patch is decided before a conflicting write is applied",
        "streams.state.writes.appending:Appender._end_append",
        "part.write.claims",
        "{}",
    ): GuardTest(_WRITES, "test_concurrent_writes_equal_the_same_writes_one_after_another"),
    Mutant(
        "writes: a record that is too large fails its neighbours",
        "streams.state.writes.appending:Appender.store_fenced",
        "len(parts) > 1",
        "False",
    ): GuardTest(_WRITES, "test_a_refused_write_fails_no_other"),
    Mutant(
        "writes: a former owner appends the array that it has edited",
        "streams.state.writes.appending:Appender._send",
        "part.is_outdated",
        "False",
    ): GuardTest(_WRITES, "test_a_patch_is_decided_again_if_its_partition_moves_in_its_round"),
    Mutant(
        "writes: ciphertext is appended before its key",
        "streams.state.writes.drafting:Drafter.waits",
        "any(map(encryption.covers, entity_ids))",
        "False",
    ): GuardTest(_WRITES, "test_only_encrypted_writes_wait_for_their_keys"),
    Mutant(
        "writes: a commit is not read back",
        "streams.state.writes.appending:Appender.store_fenced",
        "await self._log.is_committed(partition, offsets[-1])",
        "True",
    ): GuardTest(
        "simulation/network/test_read_back.py",
        "test_a_commit_that_ends_as_an_abort_is_not_acknowledged",
    ),
    Mutant(
        "log promote: the log goes to the node's region, whatever --to says",
        "dwcp.cli.log.promoting:_require_region",
        "logs.region != target",
        "False",
    ): GuardTest(_LOG_COMMANDS, "test_nothing_is_promoted_by_a_slip_a_dry_run_or_a_no"),
    Mutant(
        "log promote: a takeover that only others know of is overlooked",
        "dwcp.client.log_takeovers:LogTakeovers._is_from_source",
        " and report.epoch == next_epoch",
        "",
    ): GuardTest(_LOG_COMMANDS, "test_a_log_that_another_heir_has_taken_stays_there"),
    Mutant(
        "log promote: a takeover after the plan is undone",
        "dwcp.client.log_takeovers:LogTakeovers._promote",
        "writer not in (self.source, self.logs.region)",
        "False",
    ): GuardTest(_LOG_COMMANDS, "test_a_takeover_after_the_plan_is_not_undone"),
    Mutant(
        "log read: an origin that is cut off denies its stranded entries",
        "dwcp.client.stranded_entries:stranded_tails",
        "await logs.unconfirming_targets(name)",
        "[]",
    ): GuardTest(
        _LOG_COMMANDS, "test_stranded_entries_are_not_called_complete_while_some_may_lack"
    ),
    Mutant(
        "moves cancel: a silent node has no moves",
        "streams.web.region_moves:RegionMoves._find",
        "if silent:",
        "if False:",
    ): GuardTest(
        "simulation/network/test_region_moves.py",
        "test_a_silent_node_is_named_and_its_moves_are_not_denied",
    ),
    Mutant(
        "state: sync confirms a region from which the write is withheld",
        "streams.state.reads.synchronising:EntitySync.wait",
        "named and withheld",
        "False",
    ): GuardTest(
        "simulation/network/test_web_residency.py",
        "test_sync_confirms_no_region_that_must_not_have_the_write",
    ),
    Mutant(
        "state: sync confirms clear text that is withheld",
        "streams.state.reads.synchronising:EntitySync._withheld_from",
        "self._keeps_clear_text(entity)",
        "False",
    ): GuardTest(
        "simulation/network/test_web_residency.py",
        "test_sync_confirms_no_clear_text_that_is_withheld",
    ),
    Mutant(
        "state: sync confirms a write that a forwarder withholds",
        "streams.state.reads.synchronising:EntitySync._withheld_from",
        "not has_path(key_space, origin, region)",
        "False",
    ): GuardTest(
        "simulation/network/test_web_residency.py",
        "test_sync_confirms_no_region_behind_one_that_passes_nothing_on",
    ),
    Mutant(
        "web: a body is read although its length is over the limit",
        "streams.web.server.body:BodyReader.check_length",
        "(request.content_length or 0) > most_bytes",
        "False",
    ): GuardTest(
        "simulation/network/test_dispatcher.py",
        "test_a_body_is_refused_by_its_length_before_it_is_sent",
    ),
    **{mutant: GuardTest(*test) for mutant, test in UNGATED.items()},
}
