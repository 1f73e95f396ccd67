# Runs storectl with these arguments, as soon as the value `idle` does not list this pod.
is_idle() { grep -qw "${POD_NAME##*-}" /etc/storectl/config/idle; }

trap 'exit 0' TERM
if is_idle; then
  echo "This pod is idle. Its node starts when the value 'idle' no longer lists it."
  while is_idle; do sleep 1; done
fi
exec storectl "$@"
