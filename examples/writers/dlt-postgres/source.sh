# Manage this run's own PostgreSQL schema. The argument is create, add or drop.
schema=$CHSIM_RUN_ID
case $1 in
create) sql="CREATE SCHEMA $schema;
    CREATE TABLE $schema.items (id bigint PRIMARY KEY, name text NOT NULL, updated date NOT NULL);
    INSERT INTO $schema.items VALUES (1, 'a', '2024-01-01'), (2, 'b', '2024-01-02'), (3, 'c', '2024-01-03')" ;;
add) sql="INSERT INTO $schema.items VALUES (4, 'd', '2024-01-03'), (5, 'e', '2024-01-04')" ;;
drop) sql="DROP SCHEMA $schema CASCADE" ;;
esac
exec psql --no-psqlrc --quiet --command "$sql" "$WRITER_SOURCE"
