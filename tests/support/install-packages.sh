#!/bin/sh
# Installs the given Debian packages, as root, without leaving their services running or enabled.
set -eu

enabled_units() {
  find /etc/systemd/system -path '*.wants/*' -printf '%f\n' 2>/dev/null | sort -u
}

clean_up() {
  rm -f "$own_policy"
  for unit in $(enabled_units | grep --invert-match --line-regexp --fixed-strings "$units_before"); do
    # Both fail on a system without systemd, where no unit runs.
    systemctl --quiet stop "$unit" 2>/dev/null || true
    systemctl --quiet disable "$unit" 2>/dev/null || true
  done
}

units_before=$(enabled_units)
own_policy=
trap clean_up EXIT
trap 'exit 1' HUP INT TERM

# Status 101 forbids packages to start services; see invoke-rc.d(8). A policy of the administrator stays in place.
if [ ! -e /usr/sbin/policy-rc.d ]; then
  own_policy=/usr/sbin/policy-rc.d
  printf '#!/bin/sh\nexit 101\n' >"$own_policy"
  chmod 755 "$own_policy"
fi

echo "installing Debian packages: $*"
apt-get -qq update
DEBIAN_FRONTEND=noninteractive apt-get -qq install --yes --no-install-recommends "$@" >/dev/null
