KILL QUERY WHERE query_id = 'none' SYNC;
KILL MUTATION WHERE database = 'DB';
KILL MUTATION WHERE database = 'DB' TEST;
