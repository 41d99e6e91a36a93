# openapi.py expands `json:` and `lines:` in responses; a node serves the result at /openapi.json.
openapi: 3.1.0
info:
  title: A DWCP node
  version: "1"
  description: |
    State, links and the console's data of one node; any node of a region answers for all of it.

    The console's lists come in pages: give `next` of one page as `page` of the following one. Some changes
    take `dry_run=true`, which checks them and says what would happen. A token, bound, condition or
    dry run that a route would ignore gets 400. Every error is
    `{"error": {"reason", "message"}}`. JSON keys are never removed; new ones may be added.

    A node that only mirrors answers lists of state and links empty, with `"module_off": true`.
security: [{bearer: []}, {read: []}, {write: []}, {}]
paths:
  /state:
    get:
      summary: The entities that match, one JSON object per line
      parameters:
        - {name: prefix, in: query, description: Prefix of the entity id, schema: {type: string}}
        - {name: type, in: query, schema: {type: string}}
        - {$ref: "#/components/parameters/where"}
        - {name: limit, in: query, description: "The size of a page, which is ordered by id", schema: {type: integer, minimum: 1}}
        - {name: Dwcp-End-Marker, in: header, description: "A node that repeats this header ends a whole list with an `EndMarker`", schema: {enum: ["true"]}}
        - {name: after, in: query, description: The last id of the page before, schema: {type: string}}
        - {name: deleted, in: query, description: "Also deleted entities, with a null document, until their tombstones are dropped", schema: {type: boolean}}
        - {name: expired, in: query, description: "Also expired entities, with a null document", schema: {type: boolean}}
        - {name: merged, in: query, description: "Instead, what a deletion only hides: counters, sets and concurrent values", schema: {type: boolean}}
        - {$ref: "#/components/parameters/token"}
        - {$ref: "#/components/parameters/max_staleness_s"}
        - {$ref: "#/components/parameters/on_stale"}
      responses:
        "200": {lines: [Entity, MergedFields, EndMarker, Error], description: "One object per line. A page with fewer than `limit` is the last", headers: {Dwcp-Filtered: {$ref: "#/components/headers/Dwcp-Filtered"}}}
        "400": {json: [Error], description: "`InvalidChange`"}
        "503": {json: [Error], description: "`NotYet`: the token or bound is not met. `PartitionNotHeld`: ask again"}
    post:
      summary: Write one change, or up to 1,000; answered when they are durable
      description: All are checked before one is stored. After a later failure, `stored` and `maybe_stored` stand beside `error`. `unreviewed` lists changes that could not be checked, such as those without an owner.
      parameters:
        - {$ref: "#/components/parameters/dry_run"}
        - {$ref: "#/components/parameters/token"}
        - {name: Idempotency-Key, in: header, description: "A repeat in the same region within 600 s succeeds, and changes nothing, however it is ordered or split. X-Idempotency-Key means the same", schema: {type: string, minLength: 1, maxLength: 255}}
        - {name: If-Match, in: header, description: "For one change: a read's ETag, or `*`. It holds among the HTTP writers of one region", schema: {type: string}}
        - {name: If-None-Match, in: header, description: "For one change: only if the entity is absent", schema: {enum: ["*"]}}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              oneOf:
                - {$ref: "#/components/schemas/Change"}
                - {type: object, required: [changes], properties: {changes: {type: array, items: {$ref: "#/components/schemas/Change"}}}}
            example: {entity: vm-1, type: vm, document: {state: running}}
      responses:
        "200": {json: [Written, WriteDryRun]}
        "400": {json: [WriteError], description: "`InvalidChange`"}
        "409": {json: [WriteError], description: "`Conflict` or `EntityDeleted`: a change does not fit its entity"}
        "412": {json: [WriteError], description: "`PreconditionFailed`"}
        "413": {json: [WriteError], description: "The body or a change is too large"}
        "422": {json: [WriteError], description: "`IdempotencyKeyReused` for another change of the entity"}
        "503": {json: [WriteError], description: "Such as `OutcomeUnknown`, `PartitionNotHeld` or `NotYet`: send it again with the same Idempotency-Key"}
  /state/{entity}:
    get:
      summary: One entity and its version
      parameters:
        - {$ref: "#/components/parameters/entity"}
        - {$ref: "#/components/parameters/token"}
        - {$ref: "#/components/parameters/max_staleness_s"}
        - {$ref: "#/components/parameters/on_stale"}
        - {name: versions, in: query, description: How many of the last writes to show, schema: {type: integer, maximum: 5}}
        - {name: If-None-Match, in: header, description: The ETag of an earlier read, schema: {type: string}}
      responses:
        "200": {json: [EntityRead], headers: {ETag: {$ref: "#/components/headers/ETag"}}}
        "304": {description: The entity still has the ETag of `If-None-Match`}
        "400": {json: [Error], description: "`InvalidChange`"}
        "404": {json: [EntityAbsentError]}
        "503": {json: [Error], description: "`NotYet`: the token or bound is not met. `PartitionNotHeld`: ask again"}
  /watch:
    get:
      summary: Entities as they change, one JSON object per line, for as long as you read
      parameters:
        - {name: prefix, in: query, schema: {type: string}}
        - {name: type, in: query, schema: {type: string}}
        - {$ref: "#/components/parameters/where"}
        - {name: from, in: query, description: "`start` for all entities first, `now`, or the position of an earlier line. Needs `state.merged_topic`, and takes no token or bound", schema: {type: string}}
        - {name: Dwcp-Progress, in: header, description: "Asks for a line about every 2 s. A node that agrees answers with that interval in `Dwcp-Progress-S`", schema: {enum: ["true"]}}
        - {name: Dwcp-Holds, in: header, description: "With `from`: all ids in your table, URL-encoded, as `count=2&id=a&id=b`. Other entities are then not removed", schema: {type: string}}
        - {$ref: "#/components/parameters/token"}
        - {$ref: "#/components/parameters/max_staleness_s"}
        - {$ref: "#/components/parameters/on_stale"}
      responses:
        "200": {lines: [Watched, WatchProgress, WatchConfirmation, Error], description: "One object per line; empty lines keep the connection alive", headers: {Dwcp-Filtered: {$ref: "#/components/headers/Dwcp-Filtered"}}}
        "400": {json: [Error], description: "`InvalidChange`"}
        "404": {json: [Error], description: "`ModuleOff`: `from` needs `state.merged_topic`"}
        "410": {json: [Error], description: "`PositionExpired`: discard what you hold, and watch from `start`"}
        "503": {json: [Error], description: "Such as `NotYet`, `PartitionNotHeld` or `TooManyWatchers`"}
  /entities:
    get:
      summary: Find entities by a part of their id, in order of their ids
      parameters:
        - {name: search, in: query, schema: {type: string}}
        - {name: type, in: query, schema: {type: string}}
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/page"}
      responses:
        "200": {json: [EntityPage]}
        "400": {json: [Error], description: "`InvalidChange`"}
  /answers/{path}:
    get:
      summary: "What each other region answers to `GET /{path}` now, by region; null: nothing"
      parameters: [{name: path, in: path, required: true, schema: {type: string}, example: state/vm-1}]
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /overview:
    get:
      summary: Regions, links with the worst first, and the last events
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /history:
    get:
      summary: A link over time, in columns, by the region that saw them
      parameters:
        - {name: from, in: query, required: true, schema: {type: string}}
        - {name: to, in: query, required: true, schema: {type: string}}
        - {name: span_s, in: query, description: "Up to 900 by second, above by minute", schema: {type: integer, default: 900, maximum: 86400}}
        - {name: since_s, in: query, description: Only what is newer; Unix seconds, schema: {type: integer}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /events:
    get:
      summary: Events of all regions, newest first
      parameters:
        - {name: level, in: query, schema: {enum: [alarm, warning, info]}}
        - {name: from, in: query, description: Only links from this region, schema: {type: string}}
        - {name: to, in: query, description: Only links to this region, schema: {type: string}}
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/page"}
      responses: {"200": {$ref: "#/components/responses/Page"}, "400": {$ref: "#/components/responses/Error"}}
  /deadletters:
    get:
      summary: Dead letters, newest first
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/page"}]
      responses: {"200": {$ref: "#/components/responses/Page"}, "400": {$ref: "#/components/responses/Error"}}
  /deadletters/{number}:
    get:
      summary: One dead letter with its whole content
      parameters: [{$ref: "#/components/parameters/number"}]
      responses: {"200": {$ref: "#/components/responses/Object"}, "404": {$ref: "#/components/responses/Error"}}
  /deadletters/{number}/replay:
    post:
      summary: Replay a dead letter
      parameters: [{$ref: "#/components/parameters/number"}, {$ref: "#/components/parameters/dry_run"}]
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /stats:
    get:
      summary: What Faust's monitor counts, by node and agent
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /assignment/:
    get:
      summary: The partitions of this node's Faust consumer
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /graph/:
    get:
      summary: Faust's graph of running services
      parameters: [{name: format, in: query, schema: {enum: [dot]}}]
      responses: {"200": {description: "PNG where Graphviz is installed, else DOT text"}}
  /status:
    get:
      summary: Health and counters of the node and its links
      responses:
        "200": {json: [Status]}
  /metrics:
    get:
      summary: Prometheus metrics
      responses: {"200": {description: Metrics, content: {text/plain: {}}}}
  /audit:
    get:
      summary: The audit log, one JSON object per line
      responses: {"200": {description: Lines, content: {application/x-ndjson: {}}}}
  /keys/destroy:
    post:
      summary: "Destroy the keys of a subject in all regions, {\"subject\": \"patients/17\"}"
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /keys/remains:
    get:
      summary: Search all regions for readable data of a subject
      parameters:
        - {name: subject, in: query, required: true, schema: {type: string}}
        - {name: search_s, in: query, schema: {type: integer, default: 300}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /keys/rewrap:
    post:
      summary: Re-encrypt this region's keys with the newest master key
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror:
    get:
      summary: Mirrored topics with state and lag, topics and groups that are left out, mirror rules and their overrides, and residency rules
      responses: {"200": {json: [MirrorStatus]}}
    post:
      summary: Mirror a topic into this region
      requestBody: {$ref: "#/components/requestBodies/Mirrored"}
      responses: {"200": {json: [RuleChanged]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/rules:
    get:
      summary: The rules of topics and consumer groups, and the regions to mirror from
      responses: {"200": {json: [MirrorRules]}}
  /mirror/readiness:
    get:
      summary: Records, consumer groups, logs, state and keys at risk if a region is lost, the worst first; unknown is null
      parameters:
        - {name: limit, in: query, description: The most rows of each kind to list; totals count all, schema: {type: integer}}
        - {name: scope, in: query, description: "Return the unjudged input instead: of all regions that answer, of this region, or this node's groups", schema: {type: string, enum: [views, region, node]}}
      responses: {"200": {json: [FailoverReadiness, RegionViews, RegionView, NodeGroups]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/topic:
    get:
      summary: One mirrored topic with offsets at both ends, differing settings, and the ways out of a stop
      parameters:
        - {name: from, in: query, required: true, description: Source region, schema: {type: string}}
        - {name: to, in: query, required: true, description: Target region, schema: {type: string}}
        - {name: topic, in: query, required: true, schema: {type: string}}
      responses: {"200": {json: [TopicDetail]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/history:
    get:
      summary: Lag and throughput of one mirrored topic over time, in columns
      parameters:
        - {name: from, in: query, required: true, description: Source region, schema: {type: string}}
        - {name: to, in: query, required: true, description: Target region, schema: {type: string}}
        - {name: topic, in: query, required: true, schema: {type: string}}
        - {name: span_s, in: query, schema: {type: integer, default: 900, maximum: 3600}}
      responses: {"200": {json: [MirrorHistory]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/consumer-lag:
    get:
      summary: The lag of each synced consumer group in each region
      parameters: [{name: group, in: query, description: Only this group and with its partitions, schema: {type: string}}]
      responses: {"200": {json: [ConsumerLags]}}
  /mirror/remove:
    post:
      summary: Remove a mirror rule, or with `override` only what commands stored against the file; the mirror topic stays
      requestBody: {$ref: "#/components/requestBodies/Mirrored"}
      responses: {"200": {json: [RuleChanged]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/pause:
    post:
      summary: Pause a mirror
      requestBody: {$ref: "#/components/requestBodies/Mirrored"}
      responses: {"200": {json: [RuleChanged]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/resume:
    post:
      summary: Resume a mirror, with `at` also where records are gone (earliest, latest) or one is refused (next); 400 if `at` applies to no partition
      requestBody: {$ref: "#/components/requestBodies/Mirrored"}
      responses: {"200": {json: [RuleChanged]}, "400": {$ref: "#/components/responses/Error"}}
  /moves:
    get:
      summary: Images and guests that this node moves to other regions, the oldest first
      responses:
        "200": {json: [Moves]}
    post:
      summary: Move an image or a guest, with `dry_run` or `slow_down` in the body if wanted; repeating the request returns the running move
      requestBody: {content: {application/json: {schema: {type: object, required: [path, to]}, example: {path: vm/web.img, to: us-east}}}}
      responses:
        "200": {json: [Move]}
        "400": {json: [Error], description: "`InvalidChange`"}
  /moves/cancel:
    post:
      summary: Cancel a move; partial data is kept for a retry
      requestBody: {content: {application/json: {schema: {type: object, required: [id]}, example: {id: 1f0c5a7e9b21}}}}
      responses:
        "200": {json: [Move]}
        "400": {json: [Error], description: "`InvalidChange`"}
        "409": {json: [Error], description: "`Move`: the guest was handed over"}
  /federation:
    get:
      summary: Every other region, with its addresses and the links to it
      responses:
        "200": {json: [Federation]}
  /federation/metrics:
    get:
      summary: The node's counters, and a summary of each region
      responses:
        "200": {json: [FederationMetrics]}
  /federation/sync/{entity}:
    get:
      summary: Wait until other regions have the newest write of an entity
      parameters:
        - {$ref: "#/components/parameters/entity"}
        - {name: regions, in: query, description: "Comma-separated; none: all", schema: {type: string}}
        - {name: wait_s, in: query, schema: {type: number, default: 10, maximum: 50}}
      responses:
        "200": {json: [Synced]}
        "400": {json: [Error], description: "`InvalidChange`"}
        "404": {json: [Error], description: "`NotFound`"}
        "503": {json: [Error], description: "`NotYet` names the regions that lack it"}
  /federation/join:
    post:
      summary: Link this region with another one
      description: "Addresses are stored, and override `peers`. An empty list keeps those that were stored, unless `from_file` is true."
      requestBody: {content: {application/json: {schema: {type: object}, example: {region: sa-east, addresses: ["link.sa-east.example:7400"]}}}}
      responses:
        "200": {json: [PeerChanged]}
        "400": {json: [Error], description: "`InvalidChange`"}
  /federation/leave:
    post:
      summary: End the links with another region; it may join again
      requestBody: {content: {application/json: {schema: {type: object}, example: {region: sa-east}}}}
      responses:
        "200": {json: [PeerChanged]}
        "400": {json: [Error], description: "`InvalidChange`"}
  /federation/evict:
    post:
      summary: Remove a region permanently; its name cannot be reused
      description: "If `if_silent` is true, a region that this node still hears from is refused."
      requestBody: {content: {application/json: {schema: {type: object}, example: {region: sa-east}}}}
      responses:
        "200": {json: [PeerChanged]}
        "400": {json: [Error], description: "`InvalidChange`"}
  /federation/grant:
    post:
      summary: Grant a request from a region's offer, or renew the grant
      requestBody: {content: {application/json: {schema: {type: object}, example: {id: 5f2c81aa, region: us-east, ttl_s: 3600}}}}
      responses:
        "200": {json: [Granted]}
        "400": {json: [Error], description: "`InvalidChange` or `WrongRegion`"}
        "404": {json: [Error], description: "`NotFound`: no such request"}
        "409": {json: [Error], description: "Such as `NoOffer`, `NotEnoughFree` or `GrantEnded`"}
        "503": {json: [Error], description: "The amount may be reserved: repeat the grant, or release it"}
  /federation/release:
    post:
      summary: End the grant of a request
      requestBody: {content: {application/json: {schema: {type: object}, example: {id: 5f2c81aa}}}}
      responses:
        "200": {json: [Released]}
        "400": {json: [Error], description: "`InvalidChange` or `WrongRegion`"}
        "404": {json: [Error], description: "`NotFound`: no such request"}
  /federation/accounts/{region}/{kind}:
    get:
      summary: What a region has offered, granted and free
      parameters: [{name: region, in: path, required: true, schema: {type: string}}, {name: kind, in: path, required: true, schema: {type: string}}]
      responses:
        "200": {json: [Account]}
  /logs:
    get:
      summary: The consensus logs of services that this region holds
      responses:
        "200": {json: [Logs]}
  /logs/{log}:
    get:
      summary: Entries of a service's log; data is base64
      parameters:
        - {name: log, in: path, required: true, schema: {type: string}}
        - {name: from, in: query, description: First index, schema: {type: integer}}
        - {name: limit, in: query, schema: {type: integer, default: 1000, maximum: 10000}}
        - {name: origin, in: query, description: The region that writes it, schema: {type: string}}
        - {name: epoch, in: query, description: An earlier epoch of that origin, schema: {type: integer}}
        - {name: covered, in: query, description: Read the entries that an empty snapshot has replaced, schema: {type: boolean}}
        - {name: wait_s, in: query, description: How long to wait for an entry, schema: {type: number, maximum: 50}}
      responses:
        "200": {json: [LogPage]}
        "400": {json: [Error], description: "`InvalidChange`"}
        "404": {json: [Error], description: "`NotFound`"}
        "409": {json: [LogMismatchError, Error], description: "`UnknownSchema`: no entry can follow"}
        "410": {json: [EntriesGoneError, LogMismatchError, Error]}
    post:
      summary: Append entries, and wait for none, one, a majority or all of the target regions
      parameters: [{name: log, in: path, required: true, schema: {type: string}}, {$ref: "#/components/parameters/dry_run"}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {entries: [{term: 1, index: 1, data: aGk=}], regions: [us-east], wait: all}}}}
      responses:
        "200": {json: [Appended, AppendDryRun]}
        "400": {json: [Error], description: "`InvalidChange`"}
        "409": {json: [LogMismatchError, UnconfirmedError, Error]}
        "503": {json: [UnconfirmedError, Error]}
  /logs/{log}/snapshot:
    get:
      summary: The newest snapshot of a log
      parameters:
        - {name: log, in: path, required: true, schema: {type: string}}
        - {name: origin, in: query, description: The region that writes it, schema: {type: string}}
        - {name: epoch, in: query, description: An earlier epoch of that origin, schema: {type: integer}}
        - {name: index, in: query, description: Of an earlier snapshot that an empty one covers, schema: {type: integer}}
      responses:
        "200":
          description: Its bytes
          headers:
            DWCP-Snapshot-Index: {schema: {type: integer}}
            DWCP-Snapshot-Term: {schema: {type: integer}}
            DWCP-Snapshot-SHA256: {schema: {type: string}}
            DWCP-Log-Epoch: {schema: {type: integer}}
          content: {application/octet-stream: {schema: {type: string, format: binary}}}
        "404": {json: [Error], description: "`NotFound`"}
        "410": {json: [Error], description: "`RecordsDeleted`"}
    put:
      summary: Store a snapshot of up to 1 GiB in a log with failover
      parameters:
        - {name: log, in: path, required: true, schema: {type: string}}
        - {name: index, in: query, required: true, description: Of the last entry that it includes, schema: {type: integer}}
        - {name: term, in: query, required: true, description: Of that entry, schema: {type: integer}}
        - {name: epoch, in: query, description: Refuse it in any other epoch, schema: {type: integer}}
        - {name: sha256, in: query, description: Refuse other bytes; an empty snapshot trims only with it, schema: {type: string}}
        - {name: DWCP-Snapshot-SHA256, in: header, description: In place of sha256, schema: {type: string}}
        - {name: discard_stranded, in: query, description: Let the trim delete what an unknown schema has stranded, schema: {type: boolean}}
        - {name: trim, in: query, description: Delete the entries up to it in all regions, schema: {type: boolean}}
        - {name: wait, in: query, schema: {type: string, enum: [none, one, majority, all]}}
        - {name: wait_s, in: query, schema: {type: number, default: 10, maximum: 50}}
      requestBody: {content: {application/octet-stream: {schema: {type: string, format: binary}}}}
      responses:
        "200": {json: [SnapshotStored]}
        "400": {json: [Error], description: "`InvalidChange`"}
        "409": {json: [LogMismatchError, UnconfirmedError, Error]}
        "503": {json: [UnconfirmedError, Error]}
  /logs/{log}/promote:
    post:
      summary: Make this region the origin of a log with failover
      description: With `discard_empty_snapshot` in the body, go back to the entries that an empty snapshot has replaced
      parameters:
        - {name: log, in: path, required: true, schema: {type: string}}
        - {name: dry_run, in: query, description: Only check, schema: {type: boolean}}
      requestBody: {content: {application/json: {schema: {type: object}, example: {force: false}}}}
      responses:
        "200": {json: [Promoted, PromoteDryRun]}
        "404": {json: [Error], description: "`NotFound`"}
        "409": {json: [LogMismatchError, Error]}
        "503": {json: [Error], description: "`RegionUnreachable`: promote again"}
  /logs/{log}/regions:
    get:
      summary: What each other region holds of a log that is written here or has failover
      parameters: [{name: log, in: path, required: true, schema: {type: string}}]
      responses:
        "200": {json: [LogReplicas]}
        "404": {json: [Error], description: "`NotFound`: the log is not written here"}
  /mirror/groups:
    get:
      summary: Synced consumer groups and their offsets
      parameters:
        - {name: group, in: query, description: A name or pattern, schema: {type: string}}
        - {name: check, in: query, description: Also compare the next records as a failover does, schema: {type: boolean}}
      responses: {"200": {json: [SyncedGroups]}, "503": {$ref: "#/components/responses/Error"}}
    post:
      summary: Sync the offsets of a group, or of a pattern of groups, from its home region
      requestBody: {content: {application/json: {schema: {type: object}, example: {group: billing, home: eu-west}}}}
      responses: {"200": {json: [GroupRuleAdded]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/groups/remove:
    post:
      summary: Stop syncing a group's offsets
      requestBody: {content: {application/json: {schema: {type: object}, example: {group: billing}}}}
      responses: {"200": {json: [GroupRulesRemoved]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/failover:
    post:
      summary: Move a consumer group to this region, unless that would skip records
      description: >-
        For many groups, give `select` (a glob) or `all: true` instead of `group`, and optionally `from`. The answer
        names them in `batches`; the same request with a batch as `only` moves that batch. With `all` and no
        batch, the rules whose groups have all moved follow them.
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {group: billing, force: false}}}}
      responses: {"200": {json: [FailoverReport, FailoverSelection, SingleGroup, FailoverBatch]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/failback:
    post:
      summary: Move consumer groups back after a failover, with the same fields
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {group: billing, force: false}}}}
      responses: {"200": {json: [FailoverReport, FailoverSelection, SingleGroup, FailoverBatch]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/ranges:
    get:
      summary: Corresponding offset ranges of a topic and its mirror topic
      parameters:
        - {name: from, in: query, required: true, description: Source region, schema: {type: string}}
        - {name: topic, in: query, required: true, schema: {type: string}}
        - {name: unfinished, in: query, description: "Go on comparing this TOPIC/PARTITION after a failback; repeatable", schema: {type: string}}
      responses: {"200": {json: [EqualRanges]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/checksum:
    get:
      summary: Number and checksum of the records of a topic here, null if some of them are gone
      parameters:
        - {name: topic, in: query, required: true, schema: {type: string}}
        - {name: partition, in: query, required: true, schema: {type: integer}}
        - {name: from_offset, in: query, required: true, schema: {type: integer}}
        - {name: to_offset, in: query, required: true, schema: {type: integer}}
        - {name: region, in: query, description: Ask this region over the link instead, schema: {type: string}}
      responses: {"200": {json: [RangeChecksum]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/repeats:
    get:
      summary: Repeats in a range of a copy that was written at least once, null if it differs in anything else
      parameters:
        - {name: from, in: query, required: true, description: The source region, schema: {type: string}}
        - {name: topic, in: query, required: true, schema: {type: string}}
        - {name: target, in: query, required: true, schema: {type: string}}
        - {name: partition, in: query, required: true, schema: {type: integer}}
        - {name: from_offset, in: query, required: true, schema: {type: integer}}
        - {name: to_offset, in: query, required: true, schema: {type: integer}}
        - {name: target_from, in: query, required: true, schema: {type: integer}}
        - {name: target_to, in: query, required: true, schema: {type: integer}}
      responses: {"200": {json: [RangeDuplicates]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/promote:
    post:
      summary: Make a same-named mirror topic a normal topic, unless it may lack records
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: eu-west, topic: orders, force: false}}}}
      responses: {"200": {json: [TopicPromotion]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/reverse:
    post:
      summary: Mirror a topic that another region has promoted back to here, and list what never left
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}, {name: show, in: query, description: "In a dry run for `from` and `topics`, list only the changes to their settings", schema: {type: string, enum: [settings]}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: us-east, topic: orders, force: false}}}}
      responses: {"200": {json: [TopicReversal, PlannedSettings]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/forget-acls:
    post:
      summary: Stop reporting the grants and fences that have disappeared or cannot be checked
      requestBody: {content: {application/json: {schema: {type: object}, example: {}}}}
      responses: {"200": {json: [ForgottenAcls]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/drill:
    post:
      summary: Rehearse the loss of a source; answers with JSON lines of progress, and last the report
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: eu-west, grant: false}}}}
      responses: {"200": {lines: [DrillFinished, DrillProgress, EndMarker, Error]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/cutover:
    post:
      summary: Store the step that a cutover has reached; grant and aborting are also carried out
      parameters: [{name: dry_run, in: query, description: Return the plan, schema: {type: boolean}}, {name: handover, in: query, description: The caller records the handover at the source, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: eu-west, topic: orders, step: fence, begin: true}}}}
      responses: {"200": {json: [StepAnswer, Plan]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/fence:
    post:
      summary: Deny producers their writes to topics, or lift that
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {region: eu-west, topics: [orders], lift: false}}}}
      responses: {"200": {json: [FenceAcls]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/handover:
    post:
      summary: At the source of a cutover, record its beginning, handover or end, or abort it without the target
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {target: eu-west, topic: orders, action: abort}}}}
      responses: {"200": {json: [HandoverAnswer]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/stranded:
    post:
      summary: A page of the records that never reached the region which has promoted a topic
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: us-east, topic: orders, partition: 0, offset: 0}}}}
      responses: {"200": {json: [StrandedPage]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/reconcile:
    post:
      summary: In the surviving region, replay or skip the stranded records of a cutover plan's divergences
      parameters:
        - {name: dry_run, in: query, description: Say what each choice would do, schema: {type: boolean}}
        - {name: only, in: query, description: "Compare, and register the records' schemas, but append nothing", schema: {type: string, enum: [schemas]}}
      requestBody: {content: {application/json: {schema: {type: object}, example: {home: eu-west, choices: [skip], partitions: []}}}}
      responses: {"200": {json: [Findings]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/settings/undo:
    post:
      summary: Give promoted topics their timestamp settings back
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: us-east, topics: [orders]}}}}
      responses: {"200": {json: [SettingsWarnings]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/settled:
    get:
      summary: Answers once this node can commit nothing that the rules forbid; nodes ask each other
      parameters: [{name: from, in: query, required: true, description: The source region, schema: {type: string}}]
      responses: {"200": {json: [Direction]}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/translate:
    get:
      summary: Offsets of a source topic as offsets of its mirror topic here, or back
      parameters:
        - {name: from, in: query, required: true, description: The source region, schema: {type: string}}
        - {name: topic, in: query, required: true, description: Its name at the source, schema: {type: string}}
        - {name: offsets, in: query, required: true, description: "The next offset to read in each partition: 0:1200,1:950", schema: {type: string}}
        - {name: back, in: query, description: The offsets are those of the mirror topic, schema: {type: boolean}}
        - {name: to, in: query, description: Refuse unless this is the node's region, schema: {type: string}}
      responses: {"200": {json: [TranslatedOffsets]}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/moves:
    get:
      summary: Reports of recent failovers into this region
      responses: {"200": {json: [RecentFailovers]}}
  /forecasts:
    get:
      summary: What each link of this node can carry in the next seconds
      responses:
        "200": {json: [Forecasts]}
  /placements:
    get:
      summary: Where the tasks of each graph run, and what crosses between regions
      responses:
        "200": {json: [Placements]}
    post:
      summary: Submit a task graph; it replaces the graph of the same name
      parameters: [{$ref: "#/components/parameters/dry_run"}]
      requestBody: {required: true, content: {application/json: {schema: {type: object}, example: {name: shop, tasks: [{name: db}, {name: web}]}}}}
      responses:
        "200": {json: [GraphAccepted]}
        "202": {json: [GraphAccepted]}
        "400": {json: [Error], description: "The graph is invalid"}
  /placements/{graph}:
    get:
      summary: The region of each task of a graph, and the last moves
      parameters: [{name: graph, in: path, required: true, schema: {type: string}}]
      responses:
        "200": {json: [GraphAssignment]}
        "404": {json: [Error], description: "`NotFound`"}
        "503": {json: [Error], description: "`NotYet`: the graph is not placed yet"}
    delete:
      summary: Delete a graph and its placement
      parameters: [{name: graph, in: path, required: true, schema: {type: string}}]
      responses:
        "200": {json: [GraphDeleted]}
        "404": {json: [Error], description: "`NotFound`"}
  /kv:
    get:
      summary: Linearizable keys by prefix, in pages
      parameters:
        - {name: prefix, in: query, description: "Without a slash it spans key-spaces, except global ones", schema: {type: string}}
        - {name: after, in: query, description: "`next` of the page before", schema: {type: string}}
        - {name: limit, in: query, description: A page of large values has fewer keys, schema: {type: integer, minimum: 1, maximum: 1000}}
      responses:
        "200": {json: [KeyPage]}
        "400": {json: [Error], description: "`InvalidChange`"}
        "503": {json: [Error], description: "`Unavailable`: a group has no leader"}
  /kv/{key}:
    get:
      summary: A linearizable key
      parameters:
        - {$ref: "#/components/parameters/key"}
        - {name: stale, in: query, description: Allow a stale read from this node, schema: {type: boolean}}
        - {name: changed_from, in: query, description: Wait until the version differs from this one, schema: {type: integer}}
        - {name: wait_s, in: query, schema: {type: number}}
      responses:
        "200": {json: [Key]}
        "400": {json: [Error], description: "`InvalidChange`"}
        "503": {json: [Error], description: "`Unavailable`: the group has no leader"}
    post:
      summary: Write a linearizable key; 409 where `expected` is not its version
      parameters:
        - {$ref: "#/components/parameters/key"}
        - {name: waiter, in: query, description: "Take a lock in its turn, under this name of the client's choice", schema: {type: string, pattern: "^[A-Za-z0-9_-]{1,64}$"}}
        - {name: ticket, in: query, description: From the waiter's last refusal, schema: {type: integer}}
        - {name: wait_s, in: query, description: When the waiter gives up its place; by default never, schema: {type: number}}
        - {name: Prefer, in: header, description: "`wait=5` lets the node hold a waiter's request for up to 5 s", schema: {type: string}}
      requestBody: {content: {application/json: {schema: {type: object}, example: {value: a, expected: 0}}}}
      responses:
        "200": {json: [Key]}
        "400": {json: [Error], description: "`InvalidChange`"}
        "409": {json: [KeyRefusedError]}
        "503": {json: [Error], description: "`Unavailable`: not applied. `AnswerLost`: send it again in the same session"}
  /sessions/{space}:
    post:
      summary: Open a session, which makes writes safe to send again
      parameters: [{name: space, in: path, required: true, schema: {type: string}}]
      responses:
        "200": {json: [Session]}
        "503": {json: [Error], description: "`Unavailable`: the group has no leader"}
  /consensus:
    get:
      summary: Groups, leaders, locks, latency
      responses:
        "200": {json: [Consensus]}
  /config:
    get:
      summary: The configuration that the node runs with, without secrets
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /ready:
    get:
      summary: Whether the node has recovered its first partitions; needs no token
      parameters:
        - {name: sources, in: query, description: Also require settings that have worked for each source that is read directly, schema: {type: boolean}}
      responses:
        "200": {json: [Readiness]}
        "503": {json: [Readiness, Error]}
  /ownership:
    get:
      summary: The group's last generation that this node knows, and its owners; nodes ask each other
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /links:
    get:
      summary: The last minutes of this node's links, and why they have so many data streams
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /state/verify:
    post:
      summary: Compare all entities with all peers now, and repair what differs
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /links/probe:
    post:
      summary: Measure the link to a peer with a short probe, within the daily budget
      requestBody: {content: {application/json: {schema: {type: object}, example: {peer: us-east}}}}
      responses:
        "200": {json: [LinkProbe]}
        "400": {json: [Error], description: "`InvalidChange`"}
  /links/shape:
    get:
      summary: This node's rate limits and traffic weights, by peer
      responses:
        "200": {json: [LinkShapes]}
    post:
      summary: Change rate limits and weights until the node restarts; omitted values stay
      parameters: [{$ref: "#/components/parameters/dry_run"}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {peer: us-east, pacing_mbit_s: 50}}}}
      responses:
        "200": {json: [LinkShapes]}
        "400": {json: [Error], description: "`InvalidChange`"}
  /baselines:
    get:
      summary: Baselines held here
      responses:
        "200": {json: [Baselines]}
    post:
      summary: Train a baseline and ship it; with id and data (or data_base64), ship that
      responses:
        "200": {json: [NewBaseline]}
        "400": {json: [Error], description: "`InvalidChange`"}
  /demo/links:
    get:
      summary: Which links of a demo are cut; 404 outside a demo
      responses: {"200": {$ref: "#/components/responses/Object"}, "404": {$ref: "#/components/responses/Error"}}
    post:
      summary: Cut or heal a link of a demo
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: us-east, to: eu-west, is_cut: true}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /login:
    post:
      summary: Exchange a token for browser cookies
      requestBody: {content: {application/json: {schema: {type: object, required: [token], properties: {token: {type: string}}}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "403": {$ref: "#/components/responses/Error"}}
  /openapi.json:
    get:
      summary: This description
      responses: {"200": {$ref: "#/components/responses/Object"}}
components:
  securitySchemes:
    bearer: {type: http, scheme: bearer, description: "web.read_token, for changes web.write_token"}
    read: {type: apiKey, in: cookie, name: dwcp_read_6066, description: Given by /login; the name ends with the port}
    write: {type: apiKey, in: cookie, name: dwcp_write_6066}
  parameters:
    entity: {name: entity, in: path, required: true, schema: {type: string}}
    key: {name: key, in: path, required: true, schema: {type: string}}
    number: {name: number, in: path, required: true, description: Number of the dead letter, schema: {type: integer}}
    limit: {name: limit, in: query, schema: {type: integer, default: 50}}
    page: {name: page, in: query, description: "`next` of the page before", schema: {type: string}}
    token: {name: token, in: query, description: Token of an earlier response; the result is at least as new, schema: {type: string}}
    max_staleness_s: {name: max_staleness_s, in: query, description: Maximum staleness in seconds, schema: {type: number}}
    on_stale: {name: on_stale, in: query, schema: {enum: [wait, forward, serve, fail], default: wait}}
    dry_run: {name: dry_run, in: query, description: Only check and say what would happen, schema: {type: boolean, default: false}}
    where: {name: where, in: query, description: "POINTER=VALUE, such as `/host=h3`; the value is JSON, or else text. All must hold", schema: {type: array, maxItems: 16, items: {type: string}}}
  headers:
    ETag: {description: "For If-Match", schema: {type: string}}
    Dwcp-Filtered: {description: "A node without this header has ignored `where`, `limit` and `after`", schema: {enum: ["true"]}}
  requestBodies:
    Mirrored: {content: {application/json: {schema: {type: object, required: [from, topic]}, example: {from: eu-west, to: us-east, topic: orders}}}}
  responses:
    Object: {description: Done, content: {application/json: {schema: {type: object}}}}
    Page: {description: A page, content: {application/json: {schema: {type: object, required: [next], properties: {next: {type: [string, "null"], description: Give it as `page`; null at the end}}}}}}
    Error: {description: "An error with its reason", content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}}
    AnyError: {description: "Such as 401 `Unauthorized`, 403 `Forbidden`, 404 `ModuleOff` or 429 `TooManyRequests`", content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}}
  schemas:
    Change:
      description: A whole document (null deletes), or fields by JSON Pointer
      type: object
      required: [entity]
      properties:
        entity: {type: string}
        type: {type: string}
        document: {type: [object, "null"]}
        patch: {type: object}
        remove: {type: array, items: {type: string}}
        add: {type: object}
        insert: {type: object}
        discard: {type: object}
        concurrent: {type: object}
        token: {type: string}
        ttl_s: {type: [number, "null"], exclusiveMinimum: 0, description: "A lifetime, which every later write renews; null removes it. Needs merge rules 2"}
        guarded: {const: true, description: "Makes a node refuse the change if it would ignore Idempotency-Key, If-Match or If-None-Match"}
