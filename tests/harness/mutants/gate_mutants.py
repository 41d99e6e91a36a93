"""Each way out of a region without its gate, with the test that fails then."""

from typing import Final

from tests.harness.mutants.planting import Mutant

_TOPICS: Final = "simulation/test_topic_ways_out.py"
_QUERIES: Final = "simulation/test_query_gate.py"
_COPIES: Final = "simulation/test_restricted_copies.py"
_TAKEOVERS: Final = "simulation/network/service_logs/test_log_takeovers.py"
_WEB: Final = "simulation/network/test_web_residency.py"
_STATE: Final = "simulation/test_state_ways_out.py"
_WIRING: Final = "simulation/test_guard_wiring.py"
_EXCHANGE: Final = "streams.state.gossip.exchange:Exchange.__init__"

UNGATED: Final = {
    Mutant(
        "gate: the own log",
        "streams.state.gossip.sending.own_log:OwnLogReader.read",
        "ranges, self._port.peer\n",
        "ranges, self._port.peer\n) if False else (ranges, 0\n",
    ): ("simulation/test_gossip.py", "test_the_origin_s_residency_holds_on_hops_that_have_no_rule"),
    Mutant(
        "gate: the own log, not replicated",
        "streams.state.gossip.sending.sender:StateSender.on_event",
        "if self._membership.is_replicated",
        "if True",
    ): (
        "simulation/test_region_restrictions.py",
        "test_state_waits_while_one_node_keeps_it_private",
    ),
    Mutant(
        "gate: a forwarded log",
        "streams.state.gossip.sending.forwarder:Forwarder._forward",
        "policy.residency.withhold([taken], peer)",
        "[taken], 0",
    ): ("simulation/test_gossip.py", "test_the_origin_s_residency_holds_on_hops_that_have_no_rule"),
    Mutant(
        "gate: a forwarded log, not replicated",
        "streams.state.gossip.subscription:Policy.obstacle",
        "self.is_private",
        "False",
    ): (
        "simulation/test_residency_gaps.py",
        "test_a_neighbour_passes_nothing_on_of_a_region_that_has_stopped_replicating",
    ),
    Mutant(
        "gate: fallback.kafka",
        "streams.state.gossip.receiving.kafka_fallback:KafkaFallback._append",
        "self._exchange.policy(self.peer, region).residency.withhold(ranges, region)[0]",
        "ranges",
    ): ("simulation/test_relay.py", "test_the_fallback_applies_the_source_s_residency"),
    Mutant(
        "gate: a state transfer",
        "streams.state.repair.share:Share.filter",
        "filtered(record, origins.given, origins.encrypted, is_private=origins.is_private)",
        "record",
    ): (
        "unit/test_transfer_shares.py",
        "test_a_forbidden_write_leaves_neither_its_type_nor_its_renewal",
    ),
    Mutant(
        "gate: the rules of a state transfer",
        "streams.state.repair.rulebook:Rulebook._keeps",
        "gate.refusal(rules.restrictions, content, target) is not None",
        "False",
    ): ("unit/test_transfer_shares.py", "test_an_unapplied_amendment_follows_its_origin_s_rules"),
    Mutant(
        "gate: anti-entropy",
        "streams.state.crdt.partition:PartitionState.is_resident",
        "bool(self._resident) and",
        "False and",
    ): (_STATE, "test_anti_entropy_brings_no_restricted_entity"),
    Mutant(
        "gate: a heartbeat",
        "streams.state.gossip.exchange:Exchange.digest",
        "if not self.membership.is_replicated:",
        "if False:",
    ): (_STATE, "test_a_heartbeat_says_nothing_of_state_that_is_not_replicated"),
    Mutant(
        "gate: a link's cache",
        "streams.state.gossip.sending.sweeper:CacheSweeper._withheld_key_spaces",
        "membership.held_refusal(",
        "False and membership.held_refusal(",
    ): (
        "simulation/test_kept_deltas.py",
        "test_a_forwarder_resumes_nothing_that_the_origin_now_withholds",
    ),
    Mutant(
        "gate: a baseline",
        "streams.links.io.baselines:Baselines._sample",
        " and self._residency.is_free(record)",
        "",
    ): ("simulation/test_automatic_baselines.py", "test_nothing_restricted_is_trained_on"),
    Mutant(
        "gate: a baseline from before a rule",
        "streams.links.io.baselines:Baselines._on_restrictions",
        "self._is_outdated = True",
        "return",
    ): (
        "simulation/test_automatic_baselines.py",
        "test_one_that_was_trained_before_a_stricter_rule_is_not_sent",
    ),
    Mutant(
        "gate: salvaged changes",
        "streams.state.admin.salvage:Salvage._letter",
        "self._residency.withhold([part], region)[1]",
        "False",
    ): ("simulation/test_restored_region.py", "test_the_remedy_names_what_it_cannot_save"),
    Mutant(
        "gate: a restored dump",
        "streams.state.admin.dump_matching:WritePolicy.refusal",
        'self._leaks.get(space, "")',
        '""',
    ): (
        "simulation/network/test_more_partitions.py",
        "test_a_restore_does_not_pass_on_what_its_origin_withholds",
    ),
    Mutant(
        "gate: an answer over HTTP",
        "streams.web.server.residency:ResidencyGate.check",
        "_contents(call)",
        "()",
    ): (_WEB, "test_state_that_is_not_replicated_is_not_shown_to_another_region"),
    Mutant(
        "gate: an entity's writers over HTTP",
        "streams.web.state.reading:RegionReader._read",
        "self.forwarder.gate.check(call, regions)",
        "pass",
    ): (_WEB, "test_what_a_region_wrote_before_it_kept_its_state_is_not_shown_by_its_peer"),
    Mutant(
        "gate: an id in a forwarded read",
        "streams.web.state.reading:RegionReader._read",
        "self.forwarder.gate.may_mention(ahead, entity_id)",
        "True",
    ): (_WEB, "test_a_region_is_not_asked_for_an_entity_that_it_must_not_have"),
    Mutant(
        "gate: an id in the console's request",
        "streams.web.console.federation:Federation.answers",
        "_named_ids(path)",
        "()",
    ): (_WEB, "test_no_other_request_takes_a_restricted_id_to_a_region"),
    Mutant(
        "gate: fetch on a link or tunnel",
        "streams.mirror.source.session:MirrorSource._refusal",
        "gate.refusal(topic, self._target, Use.MIRROR)",
        '""',
    ): (_COPIES, "test_a_copy_without_rule_and_peer_goes_only_where_its_origin_allowed"),
    Mutant(
        "gate: regions that a tunnel passes",
        "streams.mirror.source.session:MirrorSource._refusal",
        "gate.refusal(topic, region, Use.RECORDS)",
        '""',
    ): ("simulation/test_merged_residency.py", "test_it_passes_no_excluded_region"),
    Mutant(
        "gate: a running session",
        "streams.mirror.source.shipper:Shipper._ship",
        "self._check({part.topic for part in ranges})",
        "()",
    ): (_TOPICS, "test_a_running_session_ships_no_further_record_and_resumes"),
    Mutant(
        "gate: schemas of a mirrored topic",
        "streams.mirror.source.session:MirrorSource._describe_schema",
        "self._problem(topic).text",
        '""',
    ): (_TOPICS, "test_schemas_stay_with_their_topic[mirrored]"),
    Mutant(
        "gate: schemas of stranded records",
        "streams.mirror.source.session:MirrorSource._describe_schema",
        "settings.gate.refusal(topic, self._target, Use.RECORDS)",
        '""',
    ): (_TOPICS, "test_schemas_stay_with_their_topic[stranded]"),
    Mutant(
        "gate: direct source and fallback.kafka",
        "streams.mirror.rules.topic_gate:TopicGate._own_verdicts",
        "self._own(topic).refusal(target)",
        '""',
    ): (_TOPICS, "test_a_reader_of_the_sources_kafka_obeys_what_that_stores[fallback]"),
    Mutant(
        "gate: queries to a direct source",
        "streams.mirror.routes.direct:DirectSource._refusal",
        "gate.refusal(topic, peer, use)",
        '""',
    ): (_TOPICS, "test_a_reader_of_the_sources_kafka_obeys_what_that_stores[direct]"),
    Mutant(
        "gate: the doctor's preview",
        "streams.mirror.doctor.preview:Preview._source_topics",
        "gate.refusal(name, settings.region, Use.MIRROR)",
        '""',
    ): ("simulation/test_mirror_doctor.py", "test_a_topic_that_residency_keeps_back_is_reported"),
    Mutant(
        "gate: the server of queries",
        "streams.links.io.queries:Queries.answer",
        "kind.reveals.is_checked_by_server",
        "False",
    ): (_QUERIES, "test_a_query_about_a_kept_topic_is_refused"),
    Mutant(
        "gate: a query's topic",
        "streams.mirror.inspection.gated_queries:GatedQueries._permitted_part",
        'self._checked(query["topic"], peer, Use.SUMMARY)',
        'query["topic"]',
    ): (_QUERIES, "test_a_query_about_a_kept_topic_is_refused"),
    Mutant(
        "gate: a query's range",
        "streams.mirror.inspection.gated_queries:GatedQueries._permitted_part",
        "self._checked(topic, peer, Use.SUMMARY)",
        "topic",
    ): (_QUERIES, "test_a_query_about_a_kept_topic_is_refused"),
    Mutant(
        "gate: a query's list of topics",
        "streams.mirror.inspection.gated_queries:GatedQueries._permitted_part",
        "self.refusal(topic, peer)",
        '""',
    ): (_QUERIES, "test_a_list_leaves_a_kept_topic_out"),
    Mutant(
        "gate: stranded records",
        "streams.mirror.inspection.gated_queries:GatedQueries._permitted_part",
        "self._checked(topic, peer, Use.RECORDS)",
        "pass",
    ): (_QUERIES, "test_stranded_records_stay_although_their_hashes_may_go"),
    Mutant(
        "gate: added ACLs",
        "streams.mirror.cutover.acl_watch:AclWatch._answer",
        "self._clusters.is_visible(entry.acl, peer)",
        "True",
    ): (_QUERIES, "test_a_list_leaves_a_kept_topic_out"),
    Mutant(
        "gate: topics of a failback",
        "streams.mirror.cutover.handover:Handovers._answer_promoted",
        "self.inspector.refusal(name, peer)",
        '""',
    ): (_QUERIES, "test_a_list_leaves_a_kept_topic_out"),
    Mutant(
        "gate: ACLs",
        "streams.mirror.cutover.clusters:Clusters.is_visible",
        "self._inspector.refusal(acl.name.removeprefix(PREFIX), peer)",
        '""',
    ): (_QUERIES, "test_a_list_leaves_a_kept_topic_out"),
    Mutant(
        "gate: metadata of group offsets",
        "streams.mirror.groups.home_groups:HomeGroups._visible_to",
        "refusal(position.name, peer)",
        '""',
    ): (_QUERIES, "test_a_list_leaves_a_kept_topic_out"),
    Mutant(
        "gate: ends of Kafka Streams topics",
        "streams.mirror.groups.state_check:answer_internal_ends",
        "translator.inspector.refusal(name, peer)",
        '""',
    ): (_QUERIES, "test_a_query_about_a_kept_topic_is_refused"),
    Mutant(
        "gate: a copy over HTTP",
        "streams.web.server.residency:ResidencyGate.refusal",
        "self._copy_refusal(content.name, region)",
        '""',
    ): (_COPIES, "test_a_promoted_copy_keeps_its_rule_but_may_go_home"),
    Mutant(
        "gate: service-log transfer",
        "streams.service_logs.io.transfer:serve",
        "catalog.gate.refusal(topic_of(name), region, Use.RECORDS)",
        '""',
    ): (_TAKEOVERS, "test_a_transfer_stops_when_residency_becomes_stricter"),
    Mutant(
        "gate: service-log checksums in a survey",
        "streams.service_logs.io.member:Member._copy_for",
        "gate.refusal(stored.topic, asker, Use.SUMMARY)",
        '""',
    ): (_TAKEOVERS, "test_no_checksum_goes_to_a_region_that_residency_excludes"),
    Mutant(
        "gate: service-log targets of an append",
        "streams.service_logs.io.origin:Origin.choose",
        "gate.refusal(topic, region, Use.MIRROR)",
        '""',
    ): (_TAKEOVERS, "test_the_first_origins_residency_holds_after_a_takeover"),
    Mutant(
        "gate: service-log default targets",
        "streams.service_logs.io.upkeep:Upkeep._add_default_targets",
        "gate.refusal(stored.topic, name, Use.MIRROR)",
        '""',
    ): (
        "simulation/network/service_logs/test_log_targets.py",
        "test_a_log_that_is_written_only_to_kafka_reaches_the_permitted_regions",
    ),
    Mutant(
        "gate: a table's output",
        "streams.security.gate:_topic_refusal",
        "holds_state(topic)",
        "is_merged(topic)",
    ): (
        "unit/test_table_gate.py",
        "test_an_output_obeys_every_regions_rules_for_its_table_only",
    ),
    Mutant(
        "gate: a table's rows",
        "streams.mirror.topics.origin_store:OriginStore.with_tables",
        "gate.regions_for_rows(topic)",
        "None",
    ): (
        "simulation/test_table_residency.py",
        "test_neither_a_row_nor_its_schema_goes_where_the_input_must_not",
    ),
    Mutant(
        "copy: stored rules bind",
        "streams.mirror.rules.topic_gate:TopicGate._inherited_verdicts",
        "origin.refusal(target, topic)",
        '""',
    ): (_COPIES, "test_a_promoted_copy_keeps_its_rule_but_may_go_home"),
    Mutant(
        "copy: a new rule precedes the next record",
        "streams.mirror.source.session:MirrorSource._stop_refused",
        "self._catalog.retell_origins(refusals)",
        "pass",
    ): (_COPIES, "test_a_chain_passes_on_the_first_origins_rule_and_its_changes"),
    Mutant(
        "copy: no record before its rule is stored",
        "streams.mirror.topics.topic:MirroredTopic.accepts",
        "self.awaits_origins",
        "False",
    ): (_COPIES, "test_no_record_follows_a_rule_that_cannot_be_stored"),
    Mutant(
        "copy: rules are stored with the mark",
        "streams.mirror.topics.ownership:TopicOwnership.claim",
        "save_for(origins, settings)",
        "save_for({}, settings)",
    ): (_COPIES, "test_the_rule_is_stored_before_the_first_record"),
    Mutant(
        "copy: copies without a rule follow",
        "streams.mirror.target.task:MirrorTask._follow_origins",
        "await origins.hear(self.source, self.listing.origins)",
        "pass",
    ): (_COPIES, "test_a_copy_that_nothing_fills_follows_its_origin"),
    Mutant(
        "copy: older word loses",
        "streams.mirror.model.origin_rules:OriginRule.told_by_other",
        " or not is_news",
        "",
    ): (_COPIES, "test_an_older_word_of_a_region_in_between_loosens_nothing"),
    Mutant(
        "copy: positions are searched",
        "streams.mirror.topics.origin_upkeep:OriginUpkeep._adopt",
        "await self._traces()",
        "set()",
    ): (_COPIES, "test_a_copy_without_a_stored_rule_gets_it_before_it_is_served"),
    Mutant(
        "copy: marks are adopted",
        "streams.mirror.topics.origin_upkeep:OriginUpkeep._marked",
        "if mark.target_id:",
        "if False:",
    ): (_COPIES, "test_a_copy_that_an_older_node_has_marked_gets_its_rule"),
    Mutant(
        "copy: lost rules are stored again",
        "streams.mirror.model.origin_rules:OriginRules.doubt",
        "self.unsaved.update(self)",
        "pass",
    ): (_COPIES, "test_a_running_node_stores_lost_rules_again"),
    Mutant(
        "copy: rules end with the topic",
        "streams.mirror.topics.origin_upkeep:OriginUpkeep._forget_deleted",
        "outdated & self._outdated",
        "()",
    ): (_COPIES, "test_a_topic_that_a_user_has_made_anew_is_no_copy"),
    Mutant(
        "wiring: the verifier's lease",
        "streams.state.repair.verifier:Verifier.__init__",
        "membership.lease",
        "membership.lease.within_process()",
    ): (_WIRING, "test_nothing_leaves_a_node_whose_lease_has_run_out[comparison]"),
    Mutant(
        "wiring: the lease of queries",
        "dwcp.node.modules.services:ServicesModule.routes",
        "membership.lease",
        "membership.lease.within_process()",
    ): (_WIRING, "test_nothing_leaves_a_node_whose_lease_has_run_out[query]"),
    Mutant(
        "wiring: the lease of baselines",
        "dwcp.node.baselines:make_baselines",
        "membership.lease",
        "membership.lease.within_process()",
    ): (_WIRING, "test_nothing_leaves_a_node_whose_lease_has_run_out[baseline]"),
    Mutant(
        "wiring: state that is not shared",
        "streams.state.repair.verifier:Verifier._comparing",
        "self._membership.is_replicated",
        "True",
    ): (_WIRING, "test_a_region_that_keeps_its_state_compares_none"),
    Mutant(
        "wiring: a refill and heartbeats",
        _EXCHANGE,
        "leftovers.is_refilling",
        "lambda _: False",
    ): (_WIRING, "test_a_partition_that_is_being_refilled_contradicts_no_peer"),
    Mutant(
        "wiring: a refill and comparisons",
        _EXCHANGE,
        "leftovers.unrefilled",
        "lambda _: ()",
    ): (
        "simulation/test_residency_gaps.py",
        "test_anti_entropy_revives_nothing_after_a_rule_is_removed[ab]",
    ),
    Mutant(
        "wiring: comparisons that could do harm",
        _EXCHANGE,
        "self.must_not_compare",
        "lambda *_: False",
    ): (_WIRING, "test_a_partition_that_is_being_refilled_is_not_compared"),
    Mutant(
        "wiring: the peers' vectors",
        "dwcp.node.modules.state:StateModule.__init__",
        "count, vectors,",
        "count, lambda _: [],",
    ): (_WIRING, "test_garbage_collection_knows_how_far_each_peer_is"),
    Mutant(
        "wiring: evicted regions' keys",
        "dwcp.node.modules.state:StateModule.__init__",
        "node.membership.evicted",
        "tuple",
    ): (_WIRING, "test_encryption_learns_whose_keys_no_mirror_will_write_again"),
    Mutant(
        "wiring: other regions' rules in the mirror",
        "streams.mirror.mirror:Mirror.federation",
        "self.membership.residencies()",
        "{}",
    ): (_WIRING, "test_the_mirror_obeys_the_rules_of_a_distant_region"),
    Mutant(
        "wiring: a copy's rules over HTTP",
        "dwcp.node.region_node:RegionNode._build_server",
        "self._mirror.gate.copy_refusal",
        'lambda *_: ""',
    ): (_WIRING, "test_an_answer_over_http_obeys_the_rules_that_a_copy_has_inherited"),
}
