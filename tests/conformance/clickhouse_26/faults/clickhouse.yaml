# What ClickHouse 26.11 does under faults. Written by `scripts/differential --faults --record`; do not edit.
# `Baseline` and `Outcome` in cells.py explain the fields. A cell is POINT/FAULT/RETRY.
# A cell that is listed under several outcomes has a race, and races.py gives its reason.
insert:
  statement: INSERT INTO t VALUES (1, 'new')
  settings: {}
  without_faults:
    points: [partition, lock, commit]
    before: {t: []}
    after: {t: [new]}
    repeated: {t: [new]}
  outcomes:
  - cells: [partition/drop-request/same, partition/drop-reply/same, partition/late-request/same, partition/outage-before/same,
      partition/outage-after/same, lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same,
      lock/outage-after/same, commit/drop-request/same, commit/drop-reply/same, commit/late-request/same, commit/outage-before/same,
      commit/outage-after/same]
    error: 0
    at_once: {r1: {t: [new]}}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [partition/kill-before/same, partition/kill-after/same, lock/kill-before/same, lock/kill-after/same,
      commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      commit/drop-request/other, commit/drop-reply/other, commit/late-request/other, commit/outage-before/other,
      commit/outage-after/other]
    error: 0
    at_once: {r1: {t: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
token:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    insert_deduplication_token: token
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      commit/drop-request/same, commit/drop-reply/same, commit/late-request/same, commit/outage-before/same, commit/outage-after/same]
    error: 0
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      commit/drop-request/other, commit/drop-reply/other, commit/late-request/other, commit/outage-before/other,
      commit/outage-after/other]
    error: 0
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
async:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    async_insert: 1
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      commit/drop-request/same, commit/drop-reply/same, commit/late-request/same, commit/outage-before/same, commit/outage-after/same]
    error: 0
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      commit/drop-request/other, commit/drop-reply/other, commit/late-request/other, commit/outage-before/other,
      commit/outage-after/other]
    error: 0
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
partitions:
  statement: INSERT INTO t VALUES (1, 'new'), (2, 'two')
  settings: {}
  without_faults:
    points: [lock, commit, lock2, commit2]
    before: {t: [old, older]}
    after: {t: [new, old, older, two]}
    repeated: {t: [new, old, older, two]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      commit/drop-request/same, commit/drop-reply/same, commit/late-request/same, commit/outage-before/same, commit/outage-after/same,
      lock2/drop-request/same, lock2/drop-reply/same, lock2/late-request/same, lock2/outage-before/same, lock2/outage-after/same,
      commit2/drop-request/same, commit2/drop-reply/same, commit2/late-request/same, commit2/outage-before/same,
      commit2/outage-after/same]
    error: 0
    at_once: {r1: {t: [new, old, older, two]}}
    recovered: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      commit/drop-request/other, commit/drop-reply/other, commit/late-request/other, commit/outage-before/other,
      commit/outage-after/other, lock2/drop-request/other, lock2/drop-reply/other, lock2/late-request/other, lock2/outage-before/other,
      lock2/outage-after/other, commit2/drop-request/other, commit2/drop-reply/other, commit2/late-request/other,
      commit2/outage-before/other, commit2/outage-after/other]
    error: 0
    at_once: {r1: {t: [new, old, older, two]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old, older]}, r2: {t: [old, older]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other, lock2/kill-before/other,
      lock2/kill-after/other, commit2/kill-before/other, commit2/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit/kill-after/same, lock2/kill-before/same, lock2/kill-after/same, commit2/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old, older]}, r2: {t: [new, old, older]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit2/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
view:
  statement: INSERT INTO t VALUES (1, 'new')
  settings: {}
  without_faults:
    points: [lock, commit, u.lock, u.commit]
    before: {t: [old], u: [old]}
    after: {t: [new, old], u: [new, old]}
    repeated: {t: [new, old], u: [new, old]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      commit/drop-request/same, commit/drop-reply/same, commit/late-request/same, commit/outage-before/same, commit/outage-after/same,
      u.lock/drop-request/same, u.lock/drop-reply/same, u.lock/late-request/same, u.lock/outage-before/same, u.lock/outage-after/same,
      u.commit/drop-request/same, u.commit/drop-reply/same, u.commit/late-request/same, u.commit/outage-before/same,
      u.commit/outage-after/same]
    error: 0
    at_once: {r1: {t: [new, old], u: [new, old]}}
    recovered: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      commit/drop-request/other, commit/drop-reply/other, commit/late-request/other, commit/outage-before/other,
      commit/outage-after/other, u.lock/drop-request/other, u.lock/drop-reply/other, u.lock/late-request/other,
      u.lock/outage-before/other, u.lock/outage-after/other, u.commit/drop-request/other, u.commit/drop-reply/other,
      u.commit/late-request/other, u.commit/outage-before/other, u.commit/outage-after/other]
    error: 0
    at_once: {r1: {t: [new, old], u: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old], u: [old]}, r2: {t: [old], u: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other, u.lock/kill-before/other,
      u.lock/kill-after/other, u.commit/kill-before/other, u.commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [commit/kill-after/same, u.lock/kill-before/same, u.lock/kill-after/same, u.commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old], u: [old]}, r2: {t: [new, old], u: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [u.commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
quorum:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    insert_quorum: 2
    insert_quorum_timeout: 20000
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      commit/drop-request/same, commit/late-request/same, commit/outage-before/same]
    error: 244
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      commit/drop-request/other, commit/late-request/other, commit/outage-before/other]
    error: 244
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 319
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-reply/same, commit/outage-after/same]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-reply/other, commit/outage-after/other]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [old]}, r2: {t: [old]}}
select:
  statement: INSERT INTO t SELECT * FROM u
  settings: {}
  without_faults:
    points: [lock, commit]
    before: {t: [old], u: [new]}
    after: {t: [new, old], u: [new]}
    repeated: {t: [new, new, old], u: [new]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      commit/drop-request/same, commit/drop-reply/same, commit/late-request/same, commit/outage-before/same, commit/outage-after/same]
    error: 0
    at_once: {r1: {t: [new, old], u: [new]}}
    recovered: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new]}, r2: {t: [new, new, old], u: [new]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      commit/drop-request/other, commit/drop-reply/other, commit/late-request/other, commit/outage-before/other,
      commit/outage-after/other]
    error: 0
    at_once: {r1: {t: [new, old], u: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new]}, r2: {t: [new, new, old], u: [new]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old], u: [new]}, r2: {t: [old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new]}, r2: {t: [new, new, old], u: [new]}}
  - cells: [commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new]}, r2: {t: [new, new, old], u: [new]}}
insert0:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    insert_keeper_max_retries: 0
  without_faults:
    points: [partition, lock, commit]
    before: {t: []}
    after: {t: [new]}
    repeated: {t: [new]}
  outcomes:
  - cells: [partition/drop-request/same, partition/drop-reply/same, partition/late-request/same, partition/outage-before/same,
      partition/outage-after/same, lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same,
      lock/outage-after/same]
    error: 999
    at_once: {r1: {t: []}}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [partition/kill-before/same, partition/kill-after/same, lock/kill-before/same, lock/kill-after/same,
      commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other]
    error: 999
    at_once: {r1: {t: []}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [commit/drop-request/same, commit/late-request/same, commit/outage-before/same]
    error: 319
    at_once: {r1: {t: [new]}}
    recovered: {r1: {t: [new]}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: [new, new]}, r2: {t: [new]}}
    later: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [commit/drop-request/other, commit/late-request/other, commit/outage-before/other]
    error: 319
    at_once: {r1: {t: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new]}, r2: {t: [new]}}
    later: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [commit/drop-reply/same, commit/outage-after/same]
    error: 319
    at_once: {r1: {t: [new]}}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [commit/drop-reply/other, commit/outage-after/other]
    error: 319
    at_once: {r1: {t: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
token0:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    insert_deduplication_token: token
    insert_keeper_max_retries: 0
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-request/same, commit/late-request/same, commit/outage-before/same]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-request/other, commit/late-request/other, commit/outage-before/other]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-reply/same, commit/outage-after/same]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-reply/other, commit/outage-after/other]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
async0:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    async_insert: 1
    insert_keeper_max_retries: 0
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-request/same, commit/late-request/same, commit/outage-before/same]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-request/other, commit/late-request/other, commit/outage-before/other]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-reply/same, commit/outage-after/same]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-reply/other, commit/outage-after/other]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
partitions0:
  statement: INSERT INTO t VALUES (1, 'new'), (2, 'two')
  settings:
    insert_keeper_max_retries: 0
  without_faults:
    points: [lock, commit, lock2, commit2]
    before: {t: [old, older]}
    after: {t: [new, old, older, two]}
    repeated: {t: [new, old, older, two]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same]
    error: 999
    at_once: {r1: {t: [old, older]}}
    recovered: {r1: {t: [old, older]}, r2: {t: [old, older]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other]
    error: 999
    at_once: {r1: {t: [old, older]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old, older]}, r2: {t: [old, older]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other, lock2/kill-before/other,
      lock2/kill-after/other, commit2/kill-before/other, commit2/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit/drop-request/same, commit/late-request/same, commit/outage-before/same]
    error: 319
    at_once: {r1: {t: [new, old, older]}}
    recovered: {r1: {t: [new, old, older]}, r2: {t: [old, older]}}
    retry_error: 0
    final: {r1: {t: [new, new, old, older, two]}, r2: {t: [new, old, older, two]}}
    later: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit/drop-request/other, commit/late-request/other, commit/outage-before/other]
    error: 319
    at_once: {r1: {t: [new, old, older]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old, older, two]}, r2: {t: [new, old, older, two]}}
    later: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit/drop-reply/same, commit/outage-after/same]
    error: 319
    at_once: {r1: {t: [new, old, older]}}
    recovered: {r1: {t: [new, old, older]}, r2: {t: [new, old, older]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit/drop-reply/other, commit/outage-after/other]
    error: 319
    at_once: {r1: {t: [new, old, older]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit/kill-after/same, lock2/kill-before/same, lock2/kill-after/same, commit2/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old, older]}, r2: {t: [new, old, older]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [lock2/drop-request/same, lock2/drop-reply/same, lock2/late-request/same, lock2/outage-before/same, lock2/outage-after/same]
    error: 999
    at_once: {r1: {t: [new, old, older]}}
    recovered: {r1: {t: [new, old, older]}, r2: {t: [new, old, older]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [lock2/drop-request/other, lock2/drop-reply/other, lock2/late-request/other, lock2/outage-before/other,
      lock2/outage-after/other]
    error: 999
    at_once: {r1: {t: [new, old, older]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit2/drop-request/same, commit2/late-request/same, commit2/outage-before/same]
    error: 319
    at_once: {r1: {t: [new, old, older, two]}}
    recovered: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two, two]}, r2: {t: [new, old, older, two]}}
    later: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit2/drop-request/other, commit2/late-request/other, commit2/outage-before/other]
    error: 319
    at_once: {r1: {t: [new, old, older, two]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old, older, two, two]}, r2: {t: [new, old, older, two]}}
    later: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit2/drop-reply/same, commit2/outage-after/same]
    error: 319
    at_once: {r1: {t: [new, old, older, two]}}
    recovered: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit2/drop-reply/other, commit2/outage-after/other]
    error: 319
    at_once: {r1: {t: [new, old, older, two]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
  - cells: [commit2/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
    retry_error: 0
    final: {r1: {t: [new, old, older, two]}, r2: {t: [new, old, older, two]}}
view0:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    insert_keeper_max_retries: 0
  without_faults:
    points: [lock, commit, u.lock, u.commit]
    before: {t: [old], u: [old]}
    after: {t: [new, old], u: [new, old]}
    repeated: {t: [new, old], u: [new, old]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same]
    error: 999
    at_once: {r1: {t: [old], u: [old]}}
    recovered: {r1: {t: [old], u: [old]}, r2: {t: [old], u: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other]
    error: 999
    at_once: {r1: {t: [old], u: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old], u: [old]}, r2: {t: [old], u: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other, u.lock/kill-before/other,
      u.lock/kill-after/other, u.commit/kill-before/other, u.commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [commit/drop-request/same, commit/late-request/same, commit/outage-before/same]
    error: 319
    at_once: {r1: {t: [new, old], u: [old]}}
    recovered: {r1: {t: [new, old], u: [old]}, r2: {t: [old], u: [old]}}
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
    later: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [commit/drop-request/other, commit/late-request/other, commit/outage-before/other]
    error: 319
    at_once: {r1: {t: [new, old], u: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
    later: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [commit/drop-reply/same, commit/outage-after/same]
    error: 319
    at_once: {r1: {t: [new, old], u: [old]}}
    recovered: {r1: {t: [new, old], u: [old]}, r2: {t: [new, old], u: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [commit/drop-reply/other, commit/outage-after/other]
    error: 319
    at_once: {r1: {t: [new, old], u: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [commit/kill-after/same, u.lock/kill-before/same, u.lock/kill-after/same, u.commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old], u: [old]}, r2: {t: [new, old], u: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [u.lock/drop-request/same, u.lock/drop-reply/same, u.lock/late-request/same, u.lock/outage-before/same,
      u.lock/outage-after/same]
    error: 999
    at_once: {r1: {t: [new, old], u: [old]}}
    recovered: {r1: {t: [new, old], u: [old]}, r2: {t: [new, old], u: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [u.lock/drop-request/other, u.lock/drop-reply/other, u.lock/late-request/other, u.lock/outage-before/other,
      u.lock/outage-after/other]
    error: 999
    at_once: {r1: {t: [new, old], u: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [u.commit/drop-request/same, u.commit/late-request/same, u.commit/outage-before/same]
    error: 319
    at_once: {r1: {t: [new, old], u: [new, old]}}
    recovered: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, new, old]}, r2: {t: [new, old], u: [new, old]}}
    later: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [u.commit/drop-request/other, u.commit/late-request/other, u.commit/outage-before/other]
    error: 319
    at_once: {r1: {t: [new, old], u: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, new, old]}, r2: {t: [new, old], u: [new, old]}}
    later: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [u.commit/drop-reply/same, u.commit/outage-after/same]
    error: 319
    at_once: {r1: {t: [new, old], u: [new, old]}}
    recovered: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [u.commit/drop-reply/other, u.commit/outage-after/other]
    error: 319
    at_once: {r1: {t: [new, old], u: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
  - cells: [u.commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new, old]}, r2: {t: [new, old], u: [new, old]}}
quorum0:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    insert_quorum: 2
    insert_quorum_timeout: 20000
    insert_keeper_max_retries: 0
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 319
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/outage-before/other, lock/outage-after/other]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 319
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-request/same, commit/late-request/same, commit/outage-before/same]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-request/other, commit/late-request/other]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-reply/same, commit/outage-after/same]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/drop-reply/other, commit/outage-after/other]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [old]}, r2: {t: [old]}}
  - cells: [commit/outage-before/other]
    error: 319
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 319
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
select0:
  statement: INSERT INTO t SELECT * FROM u
  settings:
    insert_keeper_max_retries: 0
  without_faults:
    points: [lock, commit]
    before: {t: [old], u: [new]}
    after: {t: [new, old], u: [new]}
    repeated: {t: [new, new, old], u: [new]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: {r1: {t: [old], u: [new]}, r2: {t: [old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old], u: [new]}, r2: {t: [old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [commit/drop-request/same, commit/late-request/same, commit/outage-before/same]
    error: 319
    at_once: {r1: {t: [new, old], u: [new]}}
    recovered: {r1: {t: [new, old], u: [new]}, r2: {t: [old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    later: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [commit/drop-request/other, commit/late-request/other, commit/outage-before/other]
    error: 319
    at_once: {r1: {t: [new, old], u: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    later: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [commit/drop-reply/same, commit/outage-after/same]
    error: 319
    at_once: {r1: {t: [new, old], u: [new]}}
    recovered: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new]}, r2: {t: [new, new, old], u: [new]}}
  - cells: [commit/drop-reply/other, commit/outage-after/other]
    error: 319
    at_once: {r1: {t: [new, old], u: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new]}, r2: {t: [new, new, old], u: [new]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new]}, r2: {t: [new, new, old], u: [new]}}
  - cells: [commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old], u: [new]}, r2: {t: [new, new, old], u: [new]}}
deadline:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    max_execution_time: 2
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, commit/drop-request/same, commit/drop-reply/same,
      commit/late-request/same]
    error: 0
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, commit/drop-request/other,
      commit/drop-reply/other, commit/late-request/other]
    error: 0
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/outage-before/same, lock/outage-after/same]
    error: 159
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/outage-before/other, lock/outage-after/other]
    error: 159
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/outage-before/same]
    error: 159
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/outage-before/other]
    error: 159
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/outage-after/same]
    error: 159
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/outage-after/other]
    error: 159
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
cancel:
  statement: INSERT INTO t VALUES (1, 'new')
  settings: {}
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes:
  - cells: [lock/outage-before/same, lock/outage-after/same]
    error: 394
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [lock/outage-before/other, lock/outage-after/other]
    error: 394
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/outage-before/same]
    error: 394
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/outage-before/other]
    error: 394
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old]}, r2: {t: [new, old]}}
    later: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/outage-after/same]
    error: 394
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [commit/outage-after/other]
    error: 394
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
delete:
  statement: ALTER TABLE t DELETE IN PARTITION 1 WHERE k = 'old'
  settings:
    mutations_sync: 1
  without_faults:
    points: [lock, mutation, unlock, entry, pull, part, done, pointer]
    before: {t: [new, old]}
    after: {t: [new]}
    repeated: {t: [new]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      mutation/drop-request/same, mutation/outage-before/same]
    error: 999
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      mutation/drop-request/other, mutation/drop-reply/other, mutation/late-request/other, mutation/outage-before/other,
      mutation/outage-after/other, entry/drop-request/other, entry/drop-reply/other, entry/late-request/other, entry/outage-before/other,
      entry/outage-after/other, part/drop-request/other, part/drop-reply/other, part/late-request/other, part/outage-before/other,
      part/outage-after/other]
    error: 999
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, mutation/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, mutation/kill-before/other, mutation/kill-after/other,
      entry/kill-before/other, entry/kill-after/other, part/kill-before/other, part/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [mutation/drop-reply/same, mutation/late-request/same, mutation/outage-after/same, unlock/drop-request/same,
      unlock/drop-reply/same, unlock/late-request/same, unlock/outage-before/same, unlock/outage-after/same, entry/drop-request/same,
      entry/drop-reply/same, entry/late-request/same, entry/outage-before/same, entry/outage-after/same, pull/drop-request/same,
      pull/drop-reply/same, pull/late-request/same, pull/outage-before/same, pull/outage-after/same, part/drop-request/same,
      part/drop-reply/same, part/late-request/same, part/outage-before/same, part/outage-after/same]
    error: 999
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [mutation/kill-after/same, unlock/kill-before/same, unlock/kill-after/same, entry/kill-before/same, entry/kill-after/same,
      pull/kill-before/same, pull/kill-after/same, part/kill-before/same, part/kill-after/same, done/kill-before/same,
      done/kill-after/same, pointer/kill-before/same, pointer/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [done/drop-request/same, done/drop-reply/same, done/late-request/same, done/outage-before/same, done/outage-after/same,
      pointer/drop-request/same, pointer/drop-reply/same, pointer/late-request/same, pointer/outage-before/same,
      pointer/outage-after/same]
    error: 999
    at_once: {r1: {t: [new]}}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
add-column:
  statement: ALTER TABLE t ADD COLUMN c UInt8
  settings: {}
  without_faults:
    points: [entry, pull, apply, done]
    before: {t: [old]}
    after: {t: [old 0]}
    repeated: {t: [old 0]}
  outcomes:
  - cells: [entry/drop-request/same, entry/outage-before/same]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [old 0]}, r2: {t: [old 0]}}
  - cells: [entry/drop-request/other, entry/outage-before/other]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [old 0]}, r2: {t: [old 0]}}
  - cells: [entry/drop-reply/same, entry/late-request/same, entry/outage-after/same, pull/drop-request/same, pull/drop-reply/same,
      pull/late-request/same, pull/outage-before/same, pull/outage-after/same, apply/drop-request/same, apply/drop-reply/same,
      apply/late-request/same, apply/outage-before/same, apply/outage-after/same]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: [old 0]}, r2: {t: [old 0]}}
    retry_error: 15
    final: {r1: {t: [old 0]}, r2: {t: [old 0]}}
  - cells: [entry/drop-reply/other, entry/late-request/other, entry/outage-after/other, apply/drop-request/other,
      apply/drop-reply/other, apply/late-request/other, apply/outage-before/other, apply/outage-after/other]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 15
    final: {r1: {t: [old 0]}, r2: {t: [old 0]}}
  - cells: [entry/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: [old 0]}, r2: {t: [old 0]}}
  - cells: [entry/kill-before/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [old 0]}, r2: {t: [old 0]}}
  - cells: [entry/kill-after/same, pull/kill-before/same, pull/kill-after/same, apply/kill-before/same, done/kill-before/same,
      done/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old 0]}, r2: {t: [old 0]}}
    retry_error: 15
    final: {r1: {t: [old 0]}, r2: {t: [old 0]}}
  - cells: [entry/kill-after/other, apply/kill-before/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 15
    final: {r1: {t: [old 0]}, r2: {t: [old 0]}}
  - cells: [apply/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old 0]}}
    retry_error: 242
    final: {r1: {t: [old]}, r2: {t: [old 0]}}
    later: {r1: {t: [old]}, r2: {t: [old 0]}}
    stuck: [r1]
  - cells: [apply/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 15
    final: {r1: {t: [old]}, r2: {t: [old 0]}}
    later: {r1: {t: [old]}, r2: {t: [old 0]}}
    stuck: [r1]
  - cells: [done/drop-request/same, done/drop-reply/same, done/late-request/same, done/outage-before/same, done/outage-after/same]
    error: 999
    at_once: {r1: {t: [old 0]}}
    recovered: {r1: {t: [old 0]}, r2: {t: [old 0]}}
    retry_error: 15
    final: {r1: {t: [old 0]}, r2: {t: [old 0]}}
drop:
  statement: ALTER TABLE t DROP PARTITION 1
  settings: {}
  without_faults:
    points: [lock, ids, entry, pull, unregister, done]
    before: {t: [old]}
    after: {t: []}
    repeated: {t: []}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      ids/drop-request/same, ids/drop-reply/same, ids/late-request/same, ids/outage-before/same, ids/outage-after/same,
      entry/drop-request/same, entry/outage-before/same]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      ids/drop-request/other, ids/drop-reply/other, ids/late-request/other, ids/outage-before/other, ids/outage-after/other,
      entry/drop-request/other, entry/drop-reply/other, entry/late-request/other, entry/outage-before/other, entry/outage-after/other]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/kill-before/same, lock/kill-after/same, ids/kill-before/same, ids/kill-after/same, entry/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/kill-before/other, lock/kill-after/other, ids/kill-before/other, ids/kill-after/other, entry/kill-before/other,
      entry/kill-after/other, unregister/kill-before/other, unregister/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [entry/drop-reply/same, entry/late-request/same, entry/outage-after/same, pull/drop-request/same, pull/drop-reply/same,
      pull/late-request/same, pull/outage-before/same, pull/outage-after/same]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [entry/kill-after/same, pull/kill-before/same, pull/kill-after/same, unregister/kill-before/same, unregister/kill-after/same,
      done/kill-before/same, done/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [pull/drop-request/same]
    error: 341
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [unregister/drop-request/same, unregister/drop-reply/same, unregister/late-request/same, unregister/outage-before/same,
      unregister/outage-after/same, done/drop-request/same, done/drop-reply/same, done/late-request/same, done/outage-before/same,
      done/outage-after/same]
    error: 999
    at_once: {r1: {t: []}}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [unregister/drop-request/other, unregister/drop-reply/other, unregister/late-request/other, unregister/outage-before/other,
      unregister/outage-after/other]
    error: 999
    at_once: {r1: {t: []}}
    recovered: null
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
drop-two:
  statement: ALTER TABLE t DROP PARTITION 1, DROP PARTITION 2
  settings: {}
  without_faults:
    points: [lock, ids, entry, pull, unregister, done, lock2, ids2, entry2]
    before: {t: [old, older]}
    after: {t: []}
    repeated: {t: []}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      ids/drop-request/same, ids/drop-reply/same, ids/late-request/same, ids/outage-before/same, ids/outage-after/same,
      entry/drop-request/same, entry/outage-before/same]
    error: 999
    at_once: {r1: {t: [old, older]}}
    recovered: {r1: {t: [old, older]}, r2: {t: [old, older]}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      ids/drop-request/other, ids/drop-reply/other, ids/late-request/other, ids/outage-before/other, ids/outage-after/other,
      entry/drop-request/other, entry/drop-reply/other, entry/late-request/other, entry/outage-before/other, entry/outage-after/other]
    error: 999
    at_once: {r1: {t: [old, older]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/kill-before/same, lock/kill-after/same, ids/kill-before/same, ids/kill-after/same, entry/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old, older]}, r2: {t: [old, older]}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/kill-before/other, lock/kill-after/other, ids/kill-before/other, ids/kill-after/other, entry/kill-before/other,
      entry/kill-after/other, unregister/kill-before/other, unregister/kill-after/other, lock2/kill-before/other,
      lock2/kill-after/other, ids2/kill-before/other, ids2/kill-after/other, entry2/kill-before/other, entry2/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [entry/drop-reply/same, entry/late-request/same, entry/outage-after/same, pull/drop-request/same, pull/drop-reply/same,
      pull/late-request/same, pull/outage-before/same, pull/outage-after/same]
    error: 999
    at_once: {r1: {t: [old, older]}}
    recovered: {r1: {t: [older]}, r2: {t: [older]}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [entry/kill-after/same, pull/kill-before/same, pull/kill-after/same, unregister/kill-before/same, unregister/kill-after/same,
      done/kill-before/same, done/kill-after/same, lock2/kill-before/same, lock2/kill-after/same, ids2/kill-before/same,
      ids2/kill-after/same, entry2/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [older]}, r2: {t: [older]}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [unregister/drop-request/same, unregister/drop-reply/same, unregister/late-request/same, unregister/outage-before/same,
      unregister/outage-after/same, done/drop-request/same, done/drop-reply/same, done/late-request/same, done/outage-before/same,
      done/outage-after/same, lock2/drop-request/same, lock2/drop-reply/same, lock2/late-request/same, lock2/outage-before/same,
      lock2/outage-after/same, ids2/drop-request/same, ids2/drop-reply/same, ids2/late-request/same, ids2/outage-before/same,
      ids2/outage-after/same, entry2/drop-request/same, entry2/outage-before/same]
    error: 999
    at_once: {r1: {t: [older]}}
    recovered: {r1: {t: [older]}, r2: {t: [older]}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [unregister/drop-request/other, unregister/drop-reply/other, unregister/late-request/other, unregister/outage-before/other,
      unregister/outage-after/other, lock2/drop-request/other, lock2/drop-reply/other, lock2/late-request/other,
      lock2/outage-before/other, lock2/outage-after/other, ids2/drop-request/other, ids2/drop-reply/other, ids2/late-request/other,
      ids2/outage-before/other, ids2/outage-after/other, entry2/drop-request/other, entry2/drop-reply/other, entry2/late-request/other,
      entry2/outage-before/other, entry2/outage-after/other]
    error: 999
    at_once: {r1: {t: [older]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [entry2/drop-reply/same, entry2/late-request/same, entry2/outage-after/same]
    error: 999
    at_once: {r1: {t: [older]}}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [entry2/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
truncate:
  statement: TRUNCATE TABLE t
  settings: {}
  without_faults:
    points: [lock, ids, entry, pull, unregister, done]
    before: {t: [old]}
    after: {t: []}
    repeated: {t: []}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      ids/drop-request/same, ids/drop-reply/same, ids/late-request/same, ids/outage-before/same, ids/outage-after/same,
      entry/drop-request/same, entry/outage-before/same]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      ids/drop-request/other, ids/drop-reply/other, ids/late-request/other, ids/outage-before/other, ids/outage-after/other,
      entry/drop-request/other, entry/drop-reply/other, entry/late-request/other, entry/outage-before/other, entry/outage-after/other]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/kill-before/same, lock/kill-after/same, ids/kill-before/same, ids/kill-after/same, entry/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old]}, r2: {t: [old]}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/kill-before/other, lock/kill-after/other, ids/kill-before/other, ids/kill-after/other, entry/kill-before/other,
      entry/kill-after/other, unregister/kill-before/other, unregister/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [entry/drop-reply/same, entry/late-request/same, entry/outage-after/same, pull/drop-request/same, pull/drop-reply/same,
      pull/late-request/same, pull/outage-before/same, pull/outage-after/same]
    error: 999
    at_once: {r1: {t: [old]}}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [entry/kill-after/same, pull/kill-before/same, pull/kill-after/same, unregister/kill-before/same, unregister/kill-after/same,
      done/kill-before/same, done/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [unregister/drop-request/same, unregister/drop-reply/same, unregister/late-request/same, unregister/outage-before/same,
      unregister/outage-after/same, done/drop-request/same, done/drop-reply/same, done/late-request/same, done/outage-before/same,
      done/outage-after/same]
    error: 999
    at_once: {r1: {t: []}}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [unregister/drop-request/other, unregister/drop-reply/other, unregister/late-request/other, unregister/outage-before/other,
      unregister/outage-after/other]
    error: 999
    at_once: {r1: {t: []}}
    recovered: null
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
replace:
  statement: ALTER TABLE t REPLACE PARTITION 1 FROM u
  settings: {}
  without_faults:
    points: [lock, lock2, ids, commit, pull, unregister, done]
    before: {t: [old], u: [new]}
    after: {t: [new], u: [new]}
    repeated: {t: [new], u: [new]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      lock2/drop-request/same, lock2/drop-reply/same, lock2/late-request/same, lock2/outage-before/same, lock2/outage-after/same,
      ids/drop-request/same, ids/drop-reply/same, ids/late-request/same, ids/outage-before/same, ids/outage-after/same,
      commit/drop-request/same, commit/outage-before/same]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: {r1: {t: [old], u: [new]}, r2: {t: [old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      lock2/drop-request/other, lock2/drop-reply/other, lock2/late-request/other, lock2/outage-before/other, lock2/outage-after/other,
      ids/drop-request/other, ids/drop-reply/other, ids/late-request/other, ids/outage-before/other, ids/outage-after/other,
      commit/drop-request/other, commit/drop-reply/other, commit/late-request/other, commit/outage-before/other,
      commit/outage-after/other]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, lock2/kill-before/same, lock2/kill-after/same, ids/kill-before/same,
      ids/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old], u: [new]}, r2: {t: [old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, lock2/kill-before/other, lock2/kill-after/other, ids/kill-before/other,
      ids/kill-after/other, commit/kill-before/other, commit/kill-after/other, unregister/kill-before/other, unregister/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
  - cells: [commit/drop-reply/same, commit/late-request/same, commit/outage-after/same]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
  - cells: [commit/kill-after/same, pull/kill-before/same, pull/kill-after/same, unregister/kill-before/same, unregister/kill-after/same,
      done/kill-before/same, done/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
  - cells: [pull/drop-request/same, pull/drop-reply/same, pull/late-request/same, pull/outage-before/same, pull/outage-after/same,
      unregister/drop-request/same, unregister/drop-reply/same, unregister/late-request/same, unregister/outage-before/same,
      unregister/outage-after/same, done/drop-request/same, done/drop-reply/same, done/late-request/same, done/outage-before/same,
      done/outage-after/same]
    error: 999
    at_once: {r1: {t: [new], u: [new]}}
    recovered: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
  - cells: [unregister/drop-request/other, unregister/drop-reply/other, unregister/late-request/other, unregister/outage-before/other,
      unregister/outage-after/other]
    error: 999
    at_once: {r1: {t: [new], u: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new], u: [new]}, r2: {t: [new], u: [new]}}
move:
  statement: ALTER TABLE u MOVE PARTITION 1 TO TABLE t
  settings: {}
  without_faults:
    points: [u.lock, u.version, lock, u.ids, commit, pull, done, u.entry, u.pull, u.unregister, u.done, u.unlock]
    before: {t: [old], u: [new]}
    after: {t: [new, old], u: []}
    repeated: {t: [new, old], u: []}
  outcomes:
  - cells: [u.lock/drop-request/same, u.lock/drop-reply/same, u.lock/late-request/same, u.lock/outage-before/same,
      u.lock/outage-after/same, u.version/drop-request/same, u.version/drop-reply/same, u.version/late-request/same,
      u.version/outage-before/same, u.version/outage-after/same, lock/drop-request/same, lock/drop-reply/same, lock/late-request/same,
      lock/outage-before/same, lock/outage-after/same, u.ids/drop-request/same, u.ids/drop-reply/same, u.ids/late-request/same,
      u.ids/outage-before/same, u.ids/outage-after/same, commit/drop-request/same, commit/outage-before/same]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: {r1: {t: [old], u: [new]}, r2: {t: [old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
  - cells: [u.lock/drop-request/other, u.lock/drop-reply/other, u.lock/late-request/other, u.lock/outage-before/other,
      u.lock/outage-after/other, lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other,
      lock/outage-after/other, u.ids/drop-request/other, u.ids/drop-reply/other, u.ids/late-request/other, u.ids/outage-before/other,
      u.ids/outage-after/other, commit/drop-request/other, commit/outage-before/other]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
  - cells: [u.lock/kill-before/same, u.lock/kill-after/same, u.version/kill-before/same, u.version/kill-after/same,
      lock/kill-before/same, lock/kill-after/same, u.ids/kill-before/same, u.ids/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old], u: [new]}, r2: {t: [old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
  - cells: [u.lock/kill-before/other, u.lock/kill-after/other, lock/kill-before/other, lock/kill-after/other, u.ids/kill-before/other,
      u.ids/kill-after/other, commit/kill-before/other, u.entry/kill-after/other, u.unregister/kill-before/other,
      u.unregister/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
  - cells: [commit/drop-reply/same, commit/late-request/same, commit/outage-after/same]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, new, old], u: []}, r2: {t: [new, new, old], u: []}}
  - cells: [commit/drop-reply/other, commit/late-request/other, commit/outage-after/other]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old], u: []}, r2: {t: [new, new, old], u: []}}
  - cells: [commit/kill-after/same, pull/kill-before/same, pull/kill-after/same, done/kill-before/same, done/kill-after/same,
      u.entry/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, new, old], u: []}, r2: {t: [new, new, old], u: []}}
  - cells: [commit/kill-after/other, u.entry/kill-before/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old], u: []}, r2: {t: [new, new, old], u: []}}
  - cells: [pull/drop-request/same, pull/drop-reply/same, pull/late-request/same, pull/outage-before/same, pull/outage-after/same,
      done/drop-request/same, done/drop-reply/same, done/late-request/same, done/outage-before/same, done/outage-after/same,
      u.entry/drop-request/same, u.entry/outage-before/same]
    error: 999
    at_once: {r1: {t: [new, old], u: []}}
    recovered: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
  - cells: [u.entry/drop-request/other, u.entry/outage-before/other]
    error: 999
    at_once: {r1: {t: [new, old], u: []}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, new, old], u: []}, r2: {t: [new, new, old], u: []}}
  - cells: [u.entry/drop-reply/same, u.entry/late-request/same, u.entry/outage-after/same, u.pull/drop-request/same,
      u.pull/drop-reply/same, u.pull/late-request/same, u.pull/outage-before/same, u.pull/outage-after/same, u.unregister/drop-request/same,
      u.unregister/drop-reply/same, u.unregister/late-request/same, u.unregister/outage-before/same, u.unregister/outage-after/same,
      u.done/drop-request/same, u.done/drop-reply/same, u.done/late-request/same, u.done/outage-before/same, u.done/outage-after/same]
    error: 999
    at_once: {r1: {t: [new, old], u: []}}
    recovered: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
    retry_error: 0
    final: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
  - cells: [u.entry/drop-reply/other, u.entry/late-request/other, u.entry/outage-after/other, u.unregister/drop-request/other,
      u.unregister/drop-reply/other, u.unregister/late-request/other, u.unregister/outage-before/other, u.unregister/outage-after/other]
    error: 999
    at_once: {r1: {t: [new, old], u: []}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
  - cells: [u.entry/kill-after/same, u.pull/kill-before/same, u.pull/kill-after/same, u.unregister/kill-before/same,
      u.unregister/kill-after/same, u.done/kill-before/same, u.done/kill-after/same, u.unlock/kill-before/same,
      u.unlock/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
    retry_error: 0
    final: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
  - cells: [u.unlock/drop-request/same, u.unlock/drop-reply/same, u.unlock/late-request/same, u.unlock/outage-before/same,
      u.unlock/outage-after/same]
    error: 0
    at_once: {r1: {t: [new, old], u: []}}
    recovered: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
    retry_error: 0
    final: {r1: {t: [new, old], u: []}, r2: {t: [new, old], u: []}}
attach-from:
  statement: ALTER TABLE t ATTACH PARTITION 1 FROM u
  settings: {}
  without_faults:
    points: [lock, lock2, commit, pull, done]
    before: {t: [old], u: [new]}
    after: {t: [new, old], u: [new]}
    repeated: {t: [new, old], u: [new]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      lock2/drop-request/same, lock2/drop-reply/same, lock2/late-request/same, lock2/outage-before/same, lock2/outage-after/same,
      commit/drop-request/same, commit/outage-before/same]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: {r1: {t: [old], u: [new]}, r2: {t: [old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      lock2/drop-request/other, lock2/drop-reply/other, lock2/late-request/other, lock2/outage-before/other, lock2/outage-after/other,
      commit/drop-request/other, commit/drop-reply/other, commit/late-request/other, commit/outage-before/other,
      commit/outage-after/other]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, lock2/kill-before/same, lock2/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [old], u: [new]}, r2: {t: [old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [lock/kill-before/other, lock/kill-after/other, lock2/kill-before/other, lock2/kill-after/other, commit/kill-before/other,
      commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [commit/drop-reply/same, commit/late-request/same, commit/outage-after/same]
    error: 999
    at_once: {r1: {t: [old], u: [new]}}
    recovered: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [commit/kill-after/same, pull/kill-before/same, pull/kill-after/same, done/kill-before/same, done/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
  - cells: [pull/drop-request/same, pull/drop-reply/same, pull/late-request/same, pull/outage-before/same, pull/outage-after/same,
      done/drop-request/same, done/drop-reply/same, done/late-request/same, done/outage-before/same, done/outage-after/same]
    error: 999
    at_once: {r1: {t: [new, old], u: [new]}}
    recovered: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
    retry_error: 0
    final: {r1: {t: [new, old], u: [new]}, r2: {t: [new, old], u: [new]}}
attach:
  statement: ALTER TABLE t ATTACH PARTITION 1
  settings: {}
  without_faults:
    points: [lock, commit]
    before: {t: []}
    after: {t: [new]}
    repeated: {t: [new]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      commit/drop-request/same, commit/drop-reply/same, commit/late-request/same, commit/outage-before/same, commit/outage-after/same]
    error: 0
    at_once: {r1: {t: [new]}}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      commit/drop-request/other, commit/drop-reply/other, commit/late-request/other, commit/outage-before/other,
      commit/outage-after/other]
    error: 0
    at_once: {r1: {t: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [commit/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
attach-two:
  statement: ALTER TABLE t ATTACH PARTITION 1
  settings: {}
  without_faults:
    points: [lock, commit, lock2, commit2]
    before: {t: []}
    after: {t: [new, two]}
    repeated: {t: [new, two]}
  outcomes:
  - cells: [lock/drop-request/same, lock/drop-reply/same, lock/late-request/same, lock/outage-before/same, lock/outage-after/same,
      commit/drop-request/same, commit/drop-reply/same, commit/late-request/same, commit/outage-before/same, commit/outage-after/same,
      lock2/drop-request/same, lock2/drop-reply/same, lock2/late-request/same, lock2/outage-before/same, lock2/outage-after/same,
      commit2/drop-request/same, commit2/drop-reply/same, commit2/late-request/same, commit2/outage-before/same,
      commit2/outage-after/same]
    error: 0
    at_once: {r1: {t: [new, two]}}
    recovered: {r1: {t: [new, two]}, r2: {t: [new, two]}}
    retry_error: 0
    final: {r1: {t: [new, two]}, r2: {t: [new, two]}}
  - cells: [lock/drop-request/other, lock/drop-reply/other, lock/late-request/other, lock/outage-before/other, lock/outage-after/other,
      commit/drop-request/other, commit/drop-reply/other, commit/late-request/other, commit/outage-before/other,
      commit/outage-after/other, lock2/drop-request/other, lock2/drop-reply/other, lock2/late-request/other, lock2/outage-before/other,
      lock2/outage-after/other, commit2/drop-request/other, commit2/drop-reply/other, commit2/late-request/other,
      commit2/outage-before/other, commit2/outage-after/other]
    error: 0
    at_once: {r1: {t: [new, two]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, two]}, r2: {t: [new, two]}}
  - cells: [lock/kill-before/same, lock/kill-after/same, commit/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: []}, r2: {t: []}}
    retry_error: 0
    final: {r1: {t: []}, r2: {t: []}}
  - cells: [lock/kill-before/other, lock/kill-after/other, commit/kill-before/other, commit/kill-after/other, lock2/kill-before/other,
      lock2/kill-after/other, commit2/kill-before/other, commit2/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, two]}, r2: {t: [new, two]}}
  - cells: [commit/kill-after/same, lock2/kill-before/same, lock2/kill-after/same, commit2/kill-before/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [commit2/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, two]}, r2: {t: [new, two]}}
    retry_error: 0
    final: {r1: {t: [new, two]}, r2: {t: [new, two]}}
merge:
  statement: OPTIMIZE TABLE t PARTITION 1 FINAL
  settings: {}
  without_faults:
    points: [entry, pull, part, done]
    before: {t: [new, old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes:
  - cells: [entry/drop-request/same, entry/drop-reply/same, entry/late-request/same, entry/outage-before/same, entry/outage-after/same,
      pull/drop-request/same, pull/drop-reply/same, pull/late-request/same, pull/outage-before/same, pull/outage-after/same,
      part/drop-request/same, part/drop-reply/same, part/late-request/same, part/outage-before/same, part/outage-after/same,
      done/drop-request/same, done/drop-reply/same, done/late-request/same, done/outage-before/same, done/outage-after/same]
    error: 999
    at_once: {r1: {t: [new, old]}}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [entry/drop-request/other, entry/drop-reply/other, entry/late-request/other, entry/outage-before/other,
      entry/outage-after/other, part/drop-request/other, part/drop-reply/other, part/late-request/other, part/outage-before/other,
      part/outage-after/other]
    error: 999
    at_once: {r1: {t: [new, old]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [entry/kill-before/same, entry/kill-after/same, pull/kill-before/same, pull/kill-after/same, part/kill-before/same,
      part/kill-after/same, done/kill-before/same, done/kill-after/same]
    error: closed
    at_once: {}
    recovered: {r1: {t: [new, old]}, r2: {t: [new, old]}}
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
  - cells: [entry/kill-before/other, entry/kill-after/other, part/kill-before/other, part/kill-after/other]
    error: closed
    at_once: {}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new, old]}, r2: {t: [new, old]}}
fetch:
  statement: INSERT INTO t VALUES (1, 'new')
  settings: {}
  without_faults:
    points: [pull, part, done, times]
    before: {t: []}
    after: {t: [new]}
    repeated: {t: [new]}
  outcomes:
  - cells: [pull/drop-request/same, pull/drop-reply/same, pull/late-request/same, pull/kill-before/same, pull/kill-after/same,
      pull/outage-before/same, pull/outage-after/same, part/drop-request/same, part/drop-reply/same, part/late-request/same,
      part/kill-before/same, part/kill-after/same, part/outage-before/same, part/outage-after/same, done/drop-request/same,
      done/drop-reply/same, done/late-request/same, done/kill-before/same, done/kill-after/same, done/outage-before/same,
      done/outage-after/same, times/drop-request/same, times/drop-reply/same, times/late-request/same, times/kill-before/same,
      times/kill-after/same, times/outage-before/same, times/outage-after/same]
    error: 0
    at_once: {r2: {t: [new]}}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [part/drop-request/other, part/drop-reply/other, part/late-request/other, part/kill-before/other, part/kill-after/other,
      part/outage-before/other, part/outage-after/other]
    error: 0
    at_once: {r2: {t: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
quorum-fetch:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    insert_quorum: 2
    insert_quorum_timeout: 20000
  without_faults:
    points: [pull, part, quorum, done, times]
    before: {t: []}
    after: {t: [new]}
    repeated: {t: [new]}
  outcomes:
  - cells: [pull/drop-request/same, pull/drop-reply/same, pull/late-request/same, pull/kill-before/same, pull/kill-after/same,
      pull/outage-before/same, pull/outage-after/same, part/drop-request/same, part/drop-reply/same, part/late-request/same,
      part/kill-before/same, part/kill-after/same, part/outage-before/same, part/outage-after/same, quorum/drop-request/same,
      quorum/drop-reply/same, quorum/late-request/same, quorum/kill-before/same, quorum/kill-after/same, quorum/outage-before/same,
      quorum/outage-after/same, done/drop-request/same, done/drop-reply/same, done/late-request/same, done/kill-before/same,
      done/kill-after/same, done/outage-before/same, done/outage-after/same, times/drop-request/same, times/drop-reply/same,
      times/late-request/same, times/kill-before/same, times/kill-after/same, times/outage-before/same, times/outage-after/same]
    error: 0
    at_once: {r2: {t: [new]}}
    recovered: {r1: {t: [new]}, r2: {t: [new]}}
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
  - cells: [part/drop-request/other, part/drop-reply/other, part/late-request/other, part/kill-before/other, part/kill-after/other,
      part/outage-before/other, part/outage-after/other, quorum/drop-request/other, quorum/drop-reply/other, quorum/late-request/other,
      quorum/kill-before/other, quorum/kill-after/other, quorum/outage-before/other, quorum/outage-after/other]
    error: 0
    at_once: {r2: {t: [new]}}
    recovered: null
    retry_error: 0
    final: {r1: {t: [new]}, r2: {t: [new]}}
