setup:
  - topic: west/orders
  - group: billing
  - POST /mirror: &orders {from: west, topic: orders}
  - POST /mirror/groups: {group: billing, home: west}
  - wait_s: 12
GET /mirror:
east-1 GET /mirror (between nodes): {headers: {Dwcp-Forwarded: east-0}, parameters: {rows: 2}, is_brief: true}
GET /mirror/rules:
GET /mirror/readiness: {parameters: {limit: 1, scope: views, passed_on: true}}
GET /mirror/readiness?scope=region: {is_brief: true}
GET /mirror/readiness?scope=node: {is_brief: true}
GET /mirror/topic?from=west&to=east&topic=orders: {parameters: {scope: region}}
west-0 GET /mirror/topic?from=west&to=east&topic=orders: {is_brief: true}
GET /mirror/history?from=west&to=east&topic=orders: {parameters: {span_s: 60, until_s: 1767225700, scope: node}, shows: [at_s]}
GET /mirror/consumer-lag: {parameters: {group: billing, scope: region}, shows: [group]}
GET /mirror/groups: {parameters: {group: billing, check: true, commit: true}, shows: [groups, may_repeat]}
east-1 GET /mirror/groups (between nodes):
  shows: [may_repeat]
  headers: {Dwcp-Forwarded: east-0}
  parameters: {group: billing, check: true, commit: true}
  is_brief: true
GET /mirror/ranges?from=west&topic=orders: {parameters: {unfinished: orders/0}, shows: [ranges]}
GET /mirror/checksum?topic=west.orders&partition=0&from_offset=0&to_offset=2:
  parameters: {region: east, schema_ids: without}
GET /mirror/repeats?from=west&topic=orders&target=west.orders&partition=0&from_offset=0&to_offset=2&target_from=0&target_to=2:
  shows: [repeats]
GET /mirror/settled?from=west:
GET /mirror/translate?from=west&topic=orders&offsets=0:1: {parameters: {back: true, to: east}, shows: [back]}
POST /mirror/pause: {before: [POST /mirror/resume: *orders], body: *orders, fields: {to: east}, shows: [unchanged]}
POST /mirror/resume: {before: [POST /mirror/pause: *orders], body: *orders, fields: {to: east, at: latest}, shows: [unchanged]}
POST /mirror/remove:
  before: [POST /mirror: &new {from: west, topic: t$n}, wait_s: 0.05]
  body: *new
  fields: {to: east, override: true}
POST /mirror/groups/remove:
  before: [POST /mirror/groups: {group: g$n, home: west}, wait_s: 1]
  body: {group: g$n}
  fields: {to: east}
POST /mirror/groups: {body: {group: g$n*, home: west}, fields: {to: east, regex: true, exclude: [a]}}
POST /mirror:
  body: *new
  fields: {to: east, source: west, same_name: true, priority: bulk, limit_mib_s: 1, follow_settings: true,
    follow_acls: true, schema_ids: false, paused: true, keep_retention: true, acls_optional: true, regex: true,
    exclude: [a], at: latest, as: copy$n, rename: copy$n, mm2_offsets: offsets, defaults_from: source,
    exclude_settings: [retention.ms], literal_acls: true, on_overrun: continue, transactions: false}
