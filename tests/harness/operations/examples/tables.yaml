setup:
  - rows: east/orders
  - POST /tables: {topic: orders}
  - wait_s: 3
GET /tables: {shows: [state]}
GET /tables/left-out?topic=orders: {parameters: {limit: 5}}
POST /tables:
  before: [POST /tables/remove: {topic: stock}]
  body: {topic: stock}
  parameters: {dry_run: true}
  fields:
    envelope: debezium
    read_only: true
    key_format: long
    value_format: bytes
    headers: [tenant]
    partitions: 3
    old_rows: load
  shows: [has_input]
POST /tables/remove:
  before: [POST /tables: {topic: stock}]
  body: {topic: stock}
  parameters: {dry_run: true}
  shows: [removed]
POST /tables/drop:
  before:
    - rows: east/dropped
    - POST /tables: {topic: dropped}
    - wait_s: 3
    - POST /tables/remove: {topic: dropped}
  body: {topic: dropped}
  parameters: {dry_run: true}
  shows: [is_dropped]
GET /tables/remains?topic=orders: {shows: [partitions]}
