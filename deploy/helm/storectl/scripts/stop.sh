# The preStop hook. Updates and deletions ask no disruption budget, so the pod itself waits until it can be spared.
wait_seconds=$1 drain_seconds=$2 service=$3 domain=$4

# After `helm uninstall`, the other pods never return. The first lookup tells that from a failure of DNS.
resolves() { getent hosts "$1.$domain." >/dev/null; }
is_uninstalled() { resolves kubernetes.default && ! resolves "$service"; }

storectl node maintenance on --timeout "$wait_seconds" &
misses=0
while kill -0 $! 2>/dev/null; do
  sleep 2
  if is_uninstalled; then misses=$((misses + 1)); else misses=0; fi
  if [ $misses = 3 ]; then
    kill $!
    exit 0
  fi
done
wait $!
status=$?
sleep "$drain_seconds"
exit $status
