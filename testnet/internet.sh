# The network of a testnet with sites. Sourced by lib.sh, not run.
#
# The switch's namespace routes between the sites, as the internet does. A site is named after its first host:
#   public host ----------------------------- line - internet
#   home's hosts - LAN - router [- carrier] - line - internet
# Routers, carriers and lines are namespaces (r2, c2, l2). A line is a bridge, on which testnet/uplink shapes traffic. A LAN is
# a bridge in the switch's namespace, so that testnet/cut works on it.
# shellcheck shell=bash disable=SC2154

has_sites() { [ -e "$run/sites" ]; }
at_home() { [ -e "$(folder "$1")/home" ]; }
site() { cat "$(folder "$1")/home" 2>/dev/null || echo "$1"; }
site_file() { echo "$(folder "$(site "$1")")/$2"; }
site_hosts() { for other in $(hosts); do [ "$(site "$other")" != "$(site "$1")" ] || echo "$other"; done; }
# The name of a part of a host's site: site_part PREFIX NODE
site_part() { local name; name=$(site "$2"); echo "$1${name#n}"; }
router_ns() { ns "$(site_part r "$1")"; }
carrier_ns() { ns "$(site_part c "$1")"; }
line_ns() { ns "$(site_part l "$1")"; }
in_namespace() { nsenter --net="/run/netns/$1" "${@:2}"; }
on_router() { in_namespace "$(router_ns "$1")" "${@:2}"; }
on_line() { in_namespace "$(line_ns "$1")" "${@:2}"; }
has_carrier() { [ -e "/run/netns/$(carrier_ns "$1")" ]; }
# The internet's end of a site's line.
uplink_port() { if at_home "$1"; then site_part u "$1"; else port "$1"; fi; }
# The namespace and the interface at a site's end of its line.
edge_ns() { if has_carrier "$1"; then carrier_ns "$1"; elif at_home "$1"; then router_ns "$1"; else ns "$1"; fi; }
edge_link() { if at_home "$1"; then echo wan; else echo eth0; fi; }

# Each site has a /29 of the benchmarking range (RFC 2544), which is neither private nor routed: public_address NODE OFFSET
public_address() { echo "198.18.$(subnet).$((8 * $(cat "$(site_file "$1" block)") + $2))"; }
ipv6_address() { echo "2001:db8:${1#n}::${2:-2}"; }
ipv6_only() { [ -e "$(folder "$1")/ipv6-only" ]; }
lan_prefix() { cat "$(site_file "$1" lan)"; }
# The address on a host's own interface. At a home, `address` is the router's.
inside_address() { if at_home "$1"; then echo "$(lan_prefix "$1").$(cat "$(folder "$1")/number")"; else address "$1"; fi; }
# The router's port at which this machine, and nobody else, reaches a host's API.
api_port() { echo $((6450 + ${1#n})); }

make_namespace() {
  ip netns add "$1"
  ip -n "$1" link set lo up
  in_namespace "$1" sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=0 net.ipv6.conf.default.accept_dad=0
}

# connect NAMESPACE INTERFACE NAMESPACE INTERFACE
connect() {
  ip link add name "$2" netns "$1" type veth peer name "$4" netns "$3"
  ip -n "$1" link set dev "$2" up
  ip -n "$3" link set dev "$4" up
}

# Replaces an interface's IPv4 address: set_address NAMESPACE INTERFACE ADDRESS/LENGTH [GATEWAY]
set_address() {
  ip -n "$1" -4 addr flush dev "$2"
  ip -n "$1" addr add "$3" brd + dev "$2"
  [ $# = 3 ] || ip -n "$1" route replace default via "$4"
}

set_public_address() {
  set_address "$lab" "$(uplink_port "$1")" "$(public_address "$1" 1)/29"
  set_address "$(edge_ns "$1")" "$(edge_link "$1")" "$(public_address "$1" 2)/29" "$(public_address "$1" 1)"
}

set_inside_address() { set_address "$(ns "$1")" eth0 "$(inside_address "$1")/24" "$(lan_prefix "$1").1"; }

add_ipv6() {
  ip -n "$lab" addr replace "$(ipv6_address "$1" 1)/64" dev "$(port "$1")"
  ip -n "$(ns "$1")" addr replace "$(ipv6_address "$1")/64" dev eth0
  ip -n "$(ns "$1")" -6 route replace default via "$(ipv6_address "$1" 1)"
}

make_internet() {
  in_namespace "$lab" sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.{all.forwarding=1,all.keep_addr_on_down=1,default.accept_dad=0}
  # Packets for private or former addresses get no answer.
  ip -n "$lab" route replace blackhole default
  ip route replace "198.18.$(subnet).0/24" via "10.200.$(subnet).254"
}

# Connects a site to the internet.
make_line() {
  local line block=${1#[nx]}
  line=$(line_ns "$1")
  [[ $1 == n* ]] || block=$((16 - block))
  echo "$block" >"$(site_file "$1" block)"
  ip netns add "$line"
  in_namespace "$line" sysctl -qw net.ipv6.conf.default.disable_ipv6=1
  connect "$line" site "$(edge_ns "$1")" "$(edge_link "$1")"
  connect "$line" internet "$lab" "$(uplink_port "$1")"
  ip -n "$line" -batch - <<END
link add near up type bridge mcast_snooping 0
link set site master near
link set internet master near
END
  ipv6_only "$1" || set_public_address "$1"
}

make_public_host() {
  mkdir -p "$(folder "$1")"
  [ ! -e "/run/netns/$(ns "$1")" ] || return 0
  make_namespace "$(ns "$1")"
  make_line "$1"
}

# Turns a namespace into a NAT router between its interfaces lan and wan: masquerade NAMESPACE KIND
masquerade() {
  local ports='' refuse=''
  [ "$2" != random ] || ports=fully-random
  [ "$2" != reject ] || refuse='meta l4proto tcp reject with tcp reset; reject;'
  in_namespace "$1" nft -f - <<END
table ip router {
  map forwarded { type inet_service : ipv4_addr . inet_service; }
  chain apis { }
  chain inbound { ct state established,related accept; ct state invalid drop; ct status dnat accept; $refuse drop; }
  chain input { type filter hook input priority filter; iifname wan jump inbound; }
  chain forward { type filter hook forward priority filter; iifname wan jump inbound; }
  chain prerouting {
    type nat hook prerouting priority dstnat
    iifname wan dnat ip to tcp dport map @forwarded
    ip saddr 10.200.$(subnet).253 jump apis
  }
  chain postrouting { type nat hook postrouting priority srcnat; oifname wan masquerade $ports; }
}
END
}

# Puts a carrier's NAT in front of a home's router, with the shared addresses of RFC 6598 between them.
make_carrier() {
  local carrier
  carrier=$(carrier_ns "$1")
  make_namespace "$carrier"
  connect "$carrier" lan "$(router_ns "$1")" wan
  set_address "$carrier" lan 100.64.0.1/24
  set_address "$(router_ns "$1")" wan 100.64.0.2/24 100.64.0.1
  masquerade "$carrier" drop
  in_namespace "$carrier" nft add rule ip router apis dnat to 100.64.0.2
}

# Creates a home's router and LAN: make_home SITE KIND
make_home() {
  local router
  router=$(router_ns "$1")
  [ ! -e "/run/netns/$router" ] || return 0
  mkdir -p "$(folder "$1")"
  echo "$1" >"$(folder "$1")/home"
  echo "$2" >"$(site_file "$1" router)"
  echo 192.168.1 >"$(site_file "$1" lan)"
  make_namespace "$router"
  connect "$router" lan "$lab" "r${1#n}"
  ip -n "$lab" link add "lan${1#n}" up type bridge mcast_snooping 0
  ip -n "$lab" link set "r${1#n}" master "lan${1#n}"
  set_address "$router" lan "$(lan_prefix "$1").1/24"
  masquerade "$router" "$2"
  [ "$2" != double ] || make_carrier "$1"
  make_line "$1"
}

# make_home_host NAME SITE LAST_NUMBER_OF_ITS_ADDRESS
make_home_host() {
  [ ! -e "/run/netns/$(ns "$1")" ] || return 0
  mkdir -p "$(folder "$1")"
  echo "$2" >"$(folder "$1")/home"
  echo "$3" >"$(folder "$1")/number"
  make_namespace "$(ns "$1")"
  connect "$(ns "$1")" eth0 "$lab" "$(port "$1")"
  ip -n "$lab" link set "$(port "$1")" master "lan${2#n}"
  set_inside_address "$1"
  [[ $1 != n* ]] || forward_api "$1"
}

# The rule goes first, so that it overrides one for a former address.
forward_api() { on_router "$1" nft insert rule ip router apis tcp dport "$(api_port "$1")" dnat to "$(inside_address "$1"):6443"; }
