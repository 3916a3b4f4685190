<clickhouse>
  <!-- dlt creates its tables without ON CLUSTER, so ClickHouse refuses the {uuid} of the default path. -->
  <default_replica_path>/clickhouse/tables/{shard}/{database}/{table}</default_replica_path>
  <remote_servers><main><shard>
    <internal_replication>true</internal_replication>
    <replica><host>r1</host></replica>
    <replica><host>r2</host></replica>
    <replica><host>r3</host></replica>
  </shard></main></remote_servers>
</clickhouse>
