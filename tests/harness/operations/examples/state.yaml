setup:
  - POST /state:
      changes:
        - {entity: vm-1, type: vm, document: {host: h1}}
        - {entity: pod-1, type: pod, document: {host: h2}}
        - {entity: deleted, type: vm, add: {/count: 1}}
        - {entity: expired, type: vm, document: {}, ttl_s: 1}
  - POST /state: {entity: deleted, document: null}
  - wait_s: 5
GET /state:
  parameters: {prefix: vm, type: pod, where: /host=h1, limit: 1, after: pod-1, deleted: true, expired: true,
    merged: true, token: $token, max_staleness_s: "900", on_stale: fail, partitions: "1", prefx: vm}
  options: {Dwcp-End-Marker: "true"}
  shows: [entity]
  read_s: 1
GET /state?partitions=0,1 (between nodes):
  headers: {Dwcp-Forwarded: east-1}
  parameters: {dry_run: true}
  is_brief: true
GET /state/vm-1:
  before: [GET /state/vm-1: ]
  parameters: {token: $token, max_staleness_s: "900", on_stale: serve, versions: 2, where: /host=h1}
  options: {If-None-Match: $etag, If-Match: $etag, Dwcp-Path: /state/vm-1}
  shows: [versions]
  read_s: 1
GET /watch:
  parameters: {token: $token, max_staleness_s: "900", on_stale: fail, partitions: "1", from: now, limit: 1}
  options: {Dwcp-Progress: "true"}
  read_s: 0.2
GET /watch?from=start:
  parameters: {prefix: vm, type: pod, where: /host=h1, token: $token}
  options: {Dwcp-Holds: count=1&id=vm-1}
  shows: [entity]
  read_s: 0.5
  is_brief: true
GET /past?at=2s%20ago:
  parameters: {prefix: vm, type: pod, where: /host=h1}
  options: {Dwcp-End-Marker: "true"}
  shows: [entity]
GET /past/spans:
POST /undo:
  before:
    - wait_s: 3
    - POST /state: {entity: bad-$n, document: {}}
  body: {prefix: bad-, to: 2s ago}
  parameters: {dry_run: true}
  shows: [action]
  waits_for_marks: true
  is_brief: true
GET /ownership:
GET /detours:
GET /federation/metrics:
GET /federation/sync/vm-1: {parameters: {regions: west, wait_s: 1}}
GET /keys/remains?subject=patients/1: {parameters: {search_s: 5}, options: {Dwcp-End-Marker: "true"}}
POST /state/verify: {shows: [is_equal]}
POST /state:
  body: {entity: vm-$n, type: vm, document: {host: h1}}
  parameters: {dry_run: true, token: $token, ttl_s: 5}
  fields: {ttl_s: 900, token: $token, guarded: true}
  options: {Idempotency-Key: key-$n, X-Idempotency-Key: key-$n, If-None-Match: "*", If-Match: "*"}
  shows: [stored]
POST /state (fields):
  body: {entity: vm-$n, patch: {/host: h1}}
  fields: {patch: {/host: h1}, remove: [/a], add: {/b: 1}, insert: {/c: [1]}, discard: {/d: [1]}, concurrent: {/e: 1}}
  is_brief: true
POST /state (several):
  body: {changes: [{entity: vm-$n, document: {}}, {entity: pod-$n, document: {}}]}
  fields: {changes: [], changes.1.entity: a-$n, token: $token, type: vm, colour: red, dry_run: true}
  shows: [stored]
  is_brief: true
POST /state (check between nodes):
  body: {changes_to_check: [{entity: vm-$n, document: {}}]}
  headers: {Dwcp-Forwarded: east-1}
  is_brief: true
  changes_nothing: true
POST /keys/rewrap: {changes_nothing: true}
POST /keys/destroy:
  before: [POST /state: {entity: patients/$n, document: {}}]
  body: {subject: patients/$n}
  shows: [keys]
GET /keys/remains?subject=patients/gone&request=$request (an erasure):
  before: [POST /keys/destroy: {subject: patients/gone, erase: true}]
  parameters: {wait_s: 20}
  shows: [stage]
  is_brief: true
POST /keys/rewrap (a key):
  before: [POST /state: {entity: patients/$n, document: {}}]
  is_brief: true
