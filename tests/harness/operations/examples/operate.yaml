setup:
  - POST /placements: &graph {name: shop, tasks: [{name: db}, {name: web}]}
  - POST /baselines: {id: first, data: some bytes}
  - wait_s: 5
GET /federation:
GET /forecasts:
GET /links:
GET /links/shape:
GET /baselines:
GET /placements: {shows: [graph]}
GET /placements/shop: {shows: [graph]}
POST /placements:
  body: {<<: *graph, name: shop-$n}
  parameters: {dry_run: true}
  shows: [tasks]
DELETE /placements/shop-$n: {before: [POST /placements: {<<: *graph, name: shop-$n}]}
POST /links/probe: {body: {peer: west}}
POST /links/shape:
  before: [POST /links/shape: {pacing_mbit_s: 0, shares: {state: 8}}]
  body: {peer: west, pacing_mbit_s: 50}
  parameters: {dry_run: true}
  fields: {shares: {state: 3}}
  shows: [pacing_mbit_s, state]
POST /baselines: {body: {id: b$n, data: some bytes $n}, fields: {data_base64: c29tZSBieXRlcw==}}
POST /baselines (base64): {body: {id: b$n, data_base64: c29tZSBieXRlcw==}, fields: {data: text}, is_brief: true}
POST /moves/cancel:
  before: [guest: vm-$n, POST /moves: {path: vm-$n, to: west}]
  body: {id: $id}
  shows: [state]
GET /moves:
POST /moves:
  before: [image: disk-$n]
  body: {path: disk-$n, to: west}
  fields: {node: west-0, target_path: copy-$n, dry_run: true, slow_down: true}
POST /federation/leave:
  before: &joined [POST /federation/join: &peer {region: r$n, addresses: ["127.0.9.1:7$n"]}, wait_s: 0.05]
  body: {region: r$n}
  shows: [state]
POST /federation/retire: {body: {nodes: [gone-$n]}, changes_nothing: true}
POST /federation/evict: {before: *joined, body: {region: r$n}, fields: {if_silent: true}, shows: [state]}
POST /federation/join: {body: *peer, fields: {from_file: true}, shows: [state]}
POST /federation/retire (an absent node): {before: [absent_node: gone-$n], body: {nodes: [gone-$n]}, is_brief: true}
