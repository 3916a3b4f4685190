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
  outcomes: []
token:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    insert_deduplication_token: token
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes: []
async:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    async_insert: 1
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes: []
partitions:
  statement: INSERT INTO t VALUES (1, 'new'), (2, 'two')
  settings: {}
  without_faults:
    points: [lock, commit, lock2, commit2]
    before: {t: [old, older]}
    after: {t: [new, old, older, two]}
    repeated: {t: [new, old, older, two]}
  outcomes: []
view:
  statement: INSERT INTO t VALUES (1, 'new')
  settings: {}
  without_faults:
    points: [lock, commit, u.lock, u.commit]
    before: {t: [old], u: [old]}
    after: {t: [new, old], u: [new, old]}
    repeated: {t: [new, old], u: [new, old]}
  outcomes: []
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
  outcomes: []
select:
  statement: INSERT INTO t SELECT * FROM u
  settings: {}
  without_faults:
    points: [lock, commit]
    before: {t: [old], u: [new]}
    after: {t: [new, old], u: [new]}
    repeated: {t: [new, new, old], u: [new]}
  outcomes: []
insert0:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    insert_keeper_max_retries: 0
  without_faults:
    points: [partition, lock, commit]
    before: {t: []}
    after: {t: [new]}
    repeated: {t: [new]}
  outcomes: []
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
  outcomes: []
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
  outcomes: []
partitions0:
  statement: INSERT INTO t VALUES (1, 'new'), (2, 'two')
  settings:
    insert_keeper_max_retries: 0
  without_faults:
    points: [lock, commit, lock2, commit2]
    before: {t: [old, older]}
    after: {t: [new, old, older, two]}
    repeated: {t: [new, old, older, two]}
  outcomes: []
view0:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    insert_keeper_max_retries: 0
  without_faults:
    points: [lock, commit, u.lock, u.commit]
    before: {t: [old], u: [old]}
    after: {t: [new, old], u: [new, old]}
    repeated: {t: [new, old], u: [new, old]}
  outcomes: []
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
  outcomes: []
select0:
  statement: INSERT INTO t SELECT * FROM u
  settings:
    insert_keeper_max_retries: 0
  without_faults:
    points: [lock, commit]
    before: {t: [old], u: [new]}
    after: {t: [new, old], u: [new]}
    repeated: {t: [new, new, old], u: [new]}
  outcomes: []
deadline:
  statement: INSERT INTO t VALUES (1, 'new')
  settings:
    max_execution_time: 2
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes: []
cancel:
  statement: INSERT INTO t VALUES (1, 'new')
  settings: {}
  without_faults:
    points: [lock, commit]
    before: {t: [old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes: []
delete:
  statement: ALTER TABLE t DELETE IN PARTITION 1 WHERE k = 'old'
  settings:
    mutations_sync: 1
  without_faults:
    points: [lock, mutation, unlock, entry, pull, part, done, pointer]
    before: {t: [new, old]}
    after: {t: [new]}
    repeated: {t: [new]}
  outcomes: []
add-column:
  statement: ALTER TABLE t ADD COLUMN c UInt8
  settings: {}
  without_faults:
    points: [entry, pull, apply, done]
    before: {t: [old]}
    after: {t: [old 0]}
    repeated: {t: [old 0]}
  outcomes: []
drop:
  statement: ALTER TABLE t DROP PARTITION 1
  settings: {}
  without_faults:
    points: [lock, ids, entry, pull, unregister, done]
    before: {t: [old]}
    after: {t: []}
    repeated: {t: []}
  outcomes: []
drop-two:
  statement: ALTER TABLE t DROP PARTITION 1, DROP PARTITION 2
  settings: {}
  without_faults:
    points: [lock, ids, entry, pull, unregister, done, lock2, ids2, entry2]
    before: {t: [old, older]}
    after: {t: []}
    repeated: {t: []}
  outcomes: []
truncate:
  statement: TRUNCATE TABLE t
  settings: {}
  without_faults:
    points: [lock, ids, entry, pull, unregister, done]
    before: {t: [old]}
    after: {t: []}
    repeated: {t: []}
  outcomes: []
replace:
  statement: ALTER TABLE t REPLACE PARTITION 1 FROM u
  settings: {}
  without_faults:
    points: [lock, lock2, ids, commit, pull, unregister, done]
    before: {t: [old], u: [new]}
    after: {t: [new], u: [new]}
    repeated: {t: [new], u: [new]}
  outcomes: []
move:
  statement: ALTER TABLE u MOVE PARTITION 1 TO TABLE t
  settings: {}
  without_faults:
    points: [u.lock, u.version, lock, u.ids, commit, pull, done, u.entry, u.pull, u.unregister, u.done, u.unlock]
    before: {t: [old], u: [new]}
    after: {t: [new, old], u: []}
    repeated: {t: [new, old], u: []}
  outcomes: []
attach-from:
  statement: ALTER TABLE t ATTACH PARTITION 1 FROM u
  settings: {}
  without_faults:
    points: [lock, lock2, commit, pull, done]
    before: {t: [old], u: [new]}
    after: {t: [new, old], u: [new]}
    repeated: {t: [new, old], u: [new]}
  outcomes: []
attach:
  statement: ALTER TABLE t ATTACH PARTITION 1
  settings: {}
  without_faults:
    points: [lock, commit]
    before: {t: []}
    after: {t: [new]}
    repeated: {t: [new]}
  outcomes: []
attach-two:
  statement: ALTER TABLE t ATTACH PARTITION 1
  settings: {}
  without_faults:
    points: [lock, commit, lock2, commit2]
    before: {t: []}
    after: {t: [new, two]}
    repeated: {t: [new, two]}
  outcomes: []
merge:
  statement: OPTIMIZE TABLE t PARTITION 1 FINAL
  settings: {}
  without_faults:
    points: [entry, pull, part, done]
    before: {t: [new, old]}
    after: {t: [new, old]}
    repeated: {t: [new, old]}
  outcomes: []
fetch:
  statement: INSERT INTO t VALUES (1, 'new')
  settings: {}
  without_faults:
    points: [pull, part, done, times]
    before: {t: []}
    after: {t: [new]}
    repeated: {t: [new]}
  outcomes: []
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
  outcomes: []
