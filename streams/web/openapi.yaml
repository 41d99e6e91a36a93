openapi: 3.1.0
info:
  title: A DWCP node
  version: "1"
  description: |
    State, links and the console's data of one node; any node of a region answers for all of it.

    Lists come in pages: give `next` of one page as `page` of the following one. Some changes
    take `dry_run=true`, which checks them and says what would happen. A token, bound, condition or
    dry run that a route would ignore gets 400. Every error is
    `{"error": {"reason", "message"}}`. JSON keys are never removed; new ones may be added.

    A node that only mirrors answers lists of state and links empty, with `"module_off": true`.
security: [{bearer: []}, {read: []}, {write: []}, {}]
paths:
  /state:
    get:
      summary: All entities, one JSON object per line
      parameters:
        - {name: prefix, in: query, description: Prefix of the entity id, schema: {type: string}}
        - {name: type, in: query, schema: {type: string}}
        - {name: deleted, in: query, description: "Also deleted entities, with a null document, until their tombstones are dropped", schema: {type: boolean}}
        - {name: merged, in: query, description: "Instead, what a deletion only hides: counters, sets and concurrent values", schema: {type: boolean}}
        - {$ref: "#/components/parameters/token"}
        - {$ref: "#/components/parameters/max_staleness_s"}
        - {$ref: "#/components/parameters/on_stale"}
      responses: {"200": {description: Lines, content: {application/x-ndjson: {schema: {$ref: "#/components/schemas/Entity"}}}}}
    post:
      summary: Write one change, or up to 1,000; answered when they are durable
      description: All are checked before one is stored. After a later failure, `stored` and `maybe_stored` stand beside `error`.
      parameters: [{$ref: "#/components/parameters/dry_run"}, {$ref: "#/components/parameters/token"}]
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
        "200": {$ref: "#/components/responses/Object"}
        "400": {$ref: "#/components/responses/Error"}
        "409": {$ref: "#/components/responses/Error"}
  /state/{entity}:
    get:
      summary: One entity and its version
      parameters:
        - {$ref: "#/components/parameters/entity"}
        - {$ref: "#/components/parameters/token"}
        - {$ref: "#/components/parameters/max_staleness_s"}
        - {$ref: "#/components/parameters/on_stale"}
        - {name: versions, in: query, description: How many of the last writes to show, schema: {type: integer, maximum: 5}}
      responses:
        "200": {description: The entity, content: {application/json: {schema: {$ref: "#/components/schemas/Entity"}}}}
        "404": {$ref: "#/components/responses/Error"}
  /watch:
    get:
      summary: Entities as they change, one JSON object per line, for as long as you read
      parameters:
        - {name: prefix, in: query, schema: {type: string}}
        - {name: from, in: query, description: "`start` for all entities first, `now`, or the position of an earlier line. Needs `state.merged_topic`, and takes no token or bound", schema: {type: string}}
        - {$ref: "#/components/parameters/token"}
        - {$ref: "#/components/parameters/max_staleness_s"}
        - {$ref: "#/components/parameters/on_stale"}
      responses:
        "200": {description: Lines, content: {application/x-ndjson: {schema: {$ref: "#/components/schemas/Watched"}}}}
        "400": {$ref: "#/components/responses/Error"}
        "404": {$ref: "#/components/responses/Error"}
        "410": {$ref: "#/components/responses/Error"}
        "503": {$ref: "#/components/responses/Error"}
  /entities:
    get:
      summary: Find entities by a part of their id, in order of their ids
      parameters:
        - {name: search, in: query, schema: {type: string}}
        - {name: type, in: query, schema: {type: string}}
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/page"}
      responses: {"200": {$ref: "#/components/responses/Page"}, "400": {$ref: "#/components/responses/Error"}}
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
      responses: {"200": {$ref: "#/components/responses/Object"}}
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
      responses: {"200": {$ref: "#/components/responses/Object"}}
    post:
      summary: Mirror a topic into this region
      requestBody: {$ref: "#/components/requestBodies/Mirrored"}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/rules:
    get:
      summary: The rules of topics and consumer groups, and the regions to mirror from
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /mirror/readiness:
    get:
      summary: Records, seconds and consumer groups at risk if a region is lost, the worst first; unknown is null
      parameters:
        - {name: limit, in: query, description: The most topics and groups to list; totals count all, schema: {type: integer}}
        - {name: scope, in: query, description: "Return the unjudged input instead: of all regions that answer, of this region, or this node's groups", schema: {type: string, enum: [views, region, node]}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/topic:
    get:
      summary: One mirrored topic with offsets at both ends, differing settings, and the ways out of a stop
      parameters:
        - {name: from, in: query, required: true, description: Source region, schema: {type: string}}
        - {name: to, in: query, required: true, description: Target region, schema: {type: string}}
        - {name: topic, in: query, required: true, schema: {type: string}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/history:
    get:
      summary: Lag and throughput of one mirrored topic over time, in columns
      parameters:
        - {name: from, in: query, required: true, description: Source region, schema: {type: string}}
        - {name: to, in: query, required: true, description: Target region, schema: {type: string}}
        - {name: topic, in: query, required: true, schema: {type: string}}
        - {name: span_s, in: query, schema: {type: integer, default: 900, maximum: 3600}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/consumer-lag:
    get:
      summary: The lag of each synced consumer group in each region
      parameters: [{name: group, in: query, description: Only this group and with its partitions, schema: {type: string}}]
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /mirror/remove:
    post:
      summary: Remove a mirror rule, or with `override` only what commands stored against the file; the mirror topic stays
      requestBody: {$ref: "#/components/requestBodies/Mirrored"}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/pause:
    post:
      summary: Pause a mirror
      requestBody: {$ref: "#/components/requestBodies/Mirrored"}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/resume:
    post:
      summary: Resume a mirror, with `at` also where records are gone (earliest, latest) or one is refused (next); 400 if `at` applies to no partition
      requestBody: {$ref: "#/components/requestBodies/Mirrored"}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /moves:
    get:
      summary: Images that this node moves to other regions, the oldest first
      responses: {"200": {$ref: "#/components/responses/Object"}}
    post:
      summary: Move an image; repeating the request returns the running move
      requestBody: {content: {application/json: {schema: {type: object, required: [path, to]}, example: {path: vm/web.img, to: us-east}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /moves/cancel:
    post:
      summary: Cancel a move; partial data is kept for a retry
      requestBody: {content: {application/json: {schema: {type: object, required: [id]}, example: {id: 1f0c5a7e9b21}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /federation:
    get:
      summary: Every other region, with its addresses and the links to it
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /federation/metrics:
    get:
      summary: The node's counters, and a summary of each region
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /federation/sync/{entity}:
    get:
      summary: Wait until other regions have the newest write of an entity
      parameters:
        - {$ref: "#/components/parameters/entity"}
        - {name: regions, in: query, description: "Comma-separated; none: all", schema: {type: string}}
        - {name: wait_s, in: query, schema: {type: number, default: 10, maximum: 50}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "404": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /federation/join:
    post:
      summary: Link this region with another one
      requestBody: {content: {application/json: {schema: {type: object}, example: {region: sa-east, addresses: ["link.sa-east.example:7400"]}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /federation/leave:
    post:
      summary: End the links with another region; it may join again
      requestBody: {content: {application/json: {schema: {type: object}, example: {region: sa-east}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /federation/evict:
    post:
      summary: Remove a region permanently; its name cannot be reused
      requestBody: {content: {application/json: {schema: {type: object}, example: {region: sa-east}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /federation/grant:
    post:
      summary: Grant a request from a region's offer, or renew the grant
      requestBody: {content: {application/json: {schema: {type: object}, example: {id: 5f2c81aa, region: us-east, ttl_s: 3600}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "404": {$ref: "#/components/responses/Error"}, "409": {$ref: "#/components/responses/Error"}}
  /federation/release:
    post:
      summary: End the grant of a request
      requestBody: {content: {application/json: {schema: {type: object}, example: {id: 5f2c81aa}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "404": {$ref: "#/components/responses/Error"}}
  /federation/accounts/{region}/{kind}:
    get:
      summary: What a region has offered, granted and free
      parameters: [{name: region, in: path, required: true, schema: {type: string}}, {name: kind, in: path, required: true, schema: {type: string}}]
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /logs:
    get:
      summary: The consensus logs of services that this region holds
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /logs/{log}:
    get:
      summary: Entries of a service's log; data is base64
      parameters:
        - {name: log, in: path, required: true, schema: {type: string}}
        - {name: from, in: query, description: First index, schema: {type: integer}}
        - {name: limit, in: query, schema: {type: integer, default: 1000, maximum: 10000}}
        - {name: origin, in: query, description: The region that writes it, schema: {type: string}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "404": {$ref: "#/components/responses/Error"}}
    post:
      summary: Append entries, and wait for none, one, a majority or all of the target regions
      parameters: [{name: log, in: path, required: true, schema: {type: string}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {entries: [{term: 1, index: 1, data: aGk=}], regions: [us-east], wait: all}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "409": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /logs/{log}/regions:
    get:
      summary: What each target region holds of a log that is written here
      parameters: [{name: log, in: path, required: true, schema: {type: string}}]
      responses: {"200": {$ref: "#/components/responses/Object"}, "404": {$ref: "#/components/responses/Error"}}
  /mirror/groups:
    get:
      summary: Synced consumer groups and their offsets
      parameters:
        - {name: group, in: query, description: A name or pattern, schema: {type: string}}
        - {name: check, in: query, description: Also compare the next records as a failover does, schema: {type: boolean}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "503": {$ref: "#/components/responses/Error"}}
    post:
      summary: Sync the offsets of a group, or of a pattern of groups, from its home region
      requestBody: {content: {application/json: {schema: {type: object}, example: {group: billing, home: eu-west}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/groups/remove:
    post:
      summary: Stop syncing a group's offsets
      requestBody: {content: {application/json: {schema: {type: object}, example: {group: billing}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/failover:
    post:
      summary: Move a consumer group to this region, unless that would skip records
      description: >-
        For many groups, give `select` (a glob) or `all: true` instead of `group`, and optionally `from`. The answer
        names them in `batches`; the same request with a batch as `only` moves that batch. With `all` and no
        batch, the rules whose groups have all moved follow them.
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {group: billing, force: false}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/failback:
    post:
      summary: Move consumer groups back after a failover, with the same fields
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {group: billing, force: false}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/ranges:
    get:
      summary: Corresponding offset ranges of a topic and its mirror topic
      parameters:
        - {name: from, in: query, required: true, description: Source region, schema: {type: string}}
        - {name: topic, in: query, required: true, schema: {type: string}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/checksum:
    get:
      summary: Number and checksum of the records of a topic here, null if some of them are gone
      parameters:
        - {name: topic, in: query, required: true, schema: {type: string}}
        - {name: partition, in: query, required: true, schema: {type: integer}}
        - {name: from_offset, in: query, required: true, schema: {type: integer}}
        - {name: to_offset, in: query, required: true, schema: {type: integer}}
        - {name: region, in: query, description: Ask this region over the link instead, schema: {type: string}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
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
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/promote:
    post:
      summary: Make a same-named mirror topic a normal topic, unless it may lack records
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: eu-west, topic: orders, force: false}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/reverse:
    post:
      summary: Mirror a topic that another region has promoted back to here, and list what never left
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: us-east, topic: orders, force: false}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/forget-acls:
    post:
      summary: Stop reporting the grants and fences that have disappeared or cannot be checked
      requestBody: {content: {application/json: {schema: {type: object}, example: {}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/drill:
    post:
      summary: Rehearse the loss of a source; answers with JSON lines of progress, and last the report
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: eu-west, grant: false}}}}
      responses: {"200": {description: JSON lines, content: {application/x-ndjson: {}}}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/cutover:
    post:
      summary: Store the step that a cutover has reached; grant and aborting are also carried out
      parameters: [{name: dry_run, in: query, description: Return the plan, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: eu-west, topic: orders, step: fence, begin: true}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/fence:
    post:
      summary: Deny producers their writes to topics, or lift that
      parameters: [{name: dry_run, in: query, description: Only check, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {region: eu-west, topics: [orders], lift: false}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/stranded:
    post:
      summary: A page of the records that never reached the region which has promoted a topic
      requestBody: {content: {application/json: {schema: {type: object}, example: {from: us-east, topic: orders, partition: 0, offset: 0}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/reconcile:
    post:
      summary: In the surviving region, replay or skip the stranded records of a cutover plan's divergences
      parameters: [{name: dry_run, in: query, description: Say what each choice would do, schema: {type: boolean}}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {home: eu-west, choices: [skip], partitions: []}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/settled:
    get:
      summary: Answers once this node can commit nothing that the rules forbid; nodes ask each other
      parameters: [{name: from, in: query, required: true, description: The source region, schema: {type: string}}]
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /mirror/translate:
    get:
      summary: Offsets of a source topic as offsets of its mirror topic here, or back
      parameters:
        - {name: from, in: query, required: true, description: The source region, schema: {type: string}}
        - {name: topic, in: query, required: true, description: Its name at the source, schema: {type: string}}
        - {name: offsets, in: query, required: true, description: "The next offset to read in each partition: 0:1200,1:950", schema: {type: string}}
        - {name: back, in: query, description: The offsets are those of the mirror topic, schema: {type: boolean}}
        - {name: to, in: query, description: Refuse unless this is the node's region, schema: {type: string}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /mirror/moves:
    get:
      summary: Reports of recent failovers into this region
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /forecasts:
    get:
      summary: What each link of this node can carry in the next seconds
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /placements:
    get:
      summary: Where the tasks of each graph run, and what crosses between regions
      responses: {"200": {$ref: "#/components/responses/Object"}}
    post:
      summary: Submit a task graph; it replaces the graph of the same name
      parameters: [{$ref: "#/components/parameters/dry_run"}]
      requestBody: {required: true, content: {application/json: {schema: {type: object}, example: {name: shop, tasks: [{name: db}, {name: web}]}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "202": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /kv/{key}:
    get:
      summary: A linearizable key
      parameters:
        - {$ref: "#/components/parameters/key"}
        - {name: stale, in: query, description: Allow a stale read from this node, schema: {type: boolean}}
        - {name: changed_from, in: query, description: Wait until the version differs from this one, schema: {type: integer}}
        - {name: wait_s, in: query, schema: {type: number}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "503": {$ref: "#/components/responses/Error"}}
    post:
      summary: Write a linearizable key; 409 where `expected` is not its version
      parameters: [{$ref: "#/components/parameters/key"}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {value: a, expected: 0}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "409": {$ref: "#/components/responses/Error"}, "503": {$ref: "#/components/responses/Error"}}
  /sessions/{space}:
    post:
      summary: Open a session, which makes writes safe to send again
      parameters: [{name: space, in: path, required: true, schema: {type: string}}]
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /consensus:
    get:
      summary: Groups, leaders, locks, latency
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /config:
    get:
      summary: The configuration that the node runs with, without secrets
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /ready:
    get:
      summary: Whether the node holds its partitions; needs no token
      parameters:
        - {name: sources, in: query, description: Also require settings that have worked for each source that is read directly, schema: {type: boolean}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "503": {$ref: "#/components/responses/Object"}}
  /links:
    get:
      summary: The last minutes of this node's links, and why they have so many data streams
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /state/verify:
    post:
      summary: Compare all entities with all peers now, and repair what differs
      responses: {"200": {$ref: "#/components/responses/Object"}}
  /links/shape:
    get:
      summary: This node's rate limits and traffic weights, by peer
      responses: {"200": {$ref: "#/components/responses/Object"}}
    post:
      summary: Change rate limits and weights until the node restarts; omitted values stay
      parameters: [{$ref: "#/components/parameters/dry_run"}]
      requestBody: {content: {application/json: {schema: {type: object}, example: {peer: us-east, pacing_mbit_s: 50}}}}
      responses: {"200": {$ref: "#/components/responses/Object"}, "400": {$ref: "#/components/responses/Error"}}
  /baselines:
    get:
      summary: Baselines held here
      responses: {"200": {$ref: "#/components/responses/Object"}}
    post:
      summary: Train a baseline and ship it; with id and data (or data_base64), ship that
      responses: {"200": {$ref: "#/components/responses/Object"}}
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
  requestBodies:
    Mirrored: {content: {application/json: {schema: {type: object, required: [from, topic]}, example: {from: eu-west, to: us-east, topic: orders}}}}
  responses:
    Object: {description: Done, content: {application/json: {schema: {type: object}}}}
    Page: {description: A page, content: {application/json: {schema: {type: object, required: [next], properties: {next: {type: [string, "null"], description: Give it as `page`; null at the end}}}}}}
    Error: {description: "An error with its reason", content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}}
  schemas:
    Entity:
      type: object
      properties:
        entity: {type: string}
        type: {type: string}
        document: {type: [object, "null"]}
        typed_fields: {type: array, items: {type: object}, description: "In a dump: path, type and value of counters, sets and concurrent fields"}
    Watched:
      description: A changed entity or, with `from`, a line with only `position` and `caught_up`
      type: object
      properties:
        entity: {type: string}
        type: {type: string}
        document: {type: [object, "null"]}
        version: {type: integer, description: "With `from`: as in the topic dwcp.merged"}
        position: {type: string, description: "With `from`: where to continue after this line"}
        caught_up: {type: boolean, description: All that was published a moment ago has been sent}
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
    Error:
      type: object
      properties: {error: {type: object, properties: {reason: {type: string}, message: {type: string}}}}
