redis-cli -e -u "$REDIS_URL" XGROUP CREATE "$CHSIM_RUN_ID" clickhouse 0 MKSTREAM || exit
for id in $(seq 9); do redis-cli -e -u "$REDIS_URL" XADD "$CHSIM_RUN_ID" '*' id "$id" name "event $id" || exit; done
