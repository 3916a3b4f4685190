head -n 3 ../events.jsonl | while read -r event; do
  curl --fail --silent --show-error --retry 60 --retry-delay 1 --retry-all-errors \
    --json "$event" "http://127.0.0.1:$CHSIM_PORT/events" || exit
done
