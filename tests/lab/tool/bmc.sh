# shellcheck shell=bash disable=SC2154  # sourced after host.sh and server.sh
# BMC emulators that control the servers' power: ipmi_sim for odd numbers, sushy-emulator for even ones.

sushy_version=2.2.0
sushy=$cache/sushy-tools-$sushy_version

# The last octet is the server's. Routed servers would collide with the others, so they get their own range.
bmc_address() { case $1 in r*) echo "198.18.1.$(host_octet "$1")" ;; *) echo "198.18.0.$(host_octet "$1")" ;; esac; }
fault_bmc_up() { inside ip addr replace "$(bmc_address "$1")/32" dev lo; }
fault_bmc_down() { inside ip addr flush dev lo to "$(bmc_address "$1")/32"; }

# chassis NAME get power | NAME set power 0|1: the interface of ipmi_sim's `chassis_control`.
chassis() {
  case ${*:2} in
    'get power') if [ -n "$(cgroup_pids "$1")" ]; then echo power:1; else echo power:0; fi ;;
    'set power 0') power_off "$1" ;;
    'set power 1') power_on "$1" ;;
    *) return 1 ;;
  esac
}

install_bmc_tools() {
  if ! type ipmi_sim ipmitool openssl >/dev/null 2>&1 || ! python3 -c 'import ensurepip' 2>/dev/null; then
    apt-get -qq update
    DEBIAN_FRONTEND=noninteractive apt-get -qq -y --no-install-recommends install openipmi ipmitool openssl python3-venv
  fi
  [ -x "$sushy/bin/sushy-emulator" ] || { python3 -m venv "$sushy" && "$sushy/bin/pip" -q install "sushy-tools==$sushy_version"; }
}

# install_dmi NAME UUID: containers see the host's DMI table or none, so this replaces it on every boot.
install_dmi() {
  local root
  root=$(server_dir "$1")/root
  cat >"$root/usr/local/sbin/lab-dmi" <<SCRIPT
[ ! -d /run/class ] || exit 0
mkdir -p /run/class/dmi/id
echo $2 >/run/class/dmi/id/product_uuid
echo LAB-$1 >/run/class/dmi/id/product_serial
cd /sys/class
for class in *; do
  [ "\$class" = dmi ] || { mkdir "/run/class/\$class" && mount --bind "\$class" "/run/class/\$class"; }
done
mount --rbind /run/class /sys/class
SCRIPT
  mkdir -p "$root/etc/systemd/system/lab-setup.service.d"
  printf '[Service]\nExecStart=/bin/sh -e /usr/local/sbin/lab-dmi\n' >"$root/etc/systemd/system/lab-setup.service.d/dmi.conf"
  [ -z "$(init_pid "$1")" ] || server_exec "$1" sh -e /usr/local/sbin/lab-dmi
}

# fru_data SERIAL: prints a FRU header and a product area that has only a serial number of seven characters.
fru_data() {
  local area sum=0 byte
  area="1 3 0 0xc0 0xc0 0xc0 0xc0 0xc7 $(printf %s "$1" | od -An -tu1) 0xc0 0xc0 0xc1 0 0 0 0 0"
  for byte in $area; do sum=$((sum + byte)); done
  echo "1 0 0 0 1 0 0 0xfe $area $((-sum & 255))"
}

# start_ipmi NAME UUID
start_ipmi() {
  local state=$dir/bmc/$1 guid
  mkdir -p "$state"
  guid=$(tr -d - <<<"$2" | fold -w2 | tac | tr -d '\n') # IPMI sends the least significant byte first
  cat >"$state/lan.conf" <<CONF
name "$1"
set_working_mc 0x20
startlan 1
  addr $(bmc_address "$1") 623
  priv_limit admin
  allowed_auths_operator md5
  guid $guid
endlan
chassis_control "$lab_source/lab chassis $1"
user 2 true "operator" "$(cat "$dir/bmc/password")" operator 10 md5
CONF
  cat >"$state/commands" <<CONF
mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02
mc_set_guid 0x20 $guid
mc_add_fru_data 0x20 0 32 data $(fru_data "LAB-$1")
mc_enable 0x20
CONF
  serve "ipmi-$1" ipmi_sim -n -c "$state/lan.conf" -f "$state/commands" -s "$state"
  wait_for 30 "the BMC of \`$1\`" inside ipmitool -I lanplus -C 3 -L OPERATOR -H "$(bmc_address "$1")" -U operator -f "$dir/bmc/password" power status
}

# Starts the emulators for the existing servers, and adds their settings to the inventory.
bmcs_up() {
  local name uuid settings systems=()
  install_bmc_tools
  mkdir -p "$dir/bmc"
  [ -s "$dir/bmc/password" ] || openssl rand -hex 8 >"$dir/bmc/password"
  for name in $(server_names); do
    uuid=$(cat "$(identity_dir "$name")/uuid")
    install_dmi "$name" "$uuid"
    fault_bmc_up "$name"
    if (($(host_octet "$name") % 2)); then
      start_ipmi "$name" "$uuid"
      settings="address: 'ipmi://$(bmc_address "$name")', cipher_suite: 3"
    else
      systems+=("$name,$(bmc_address "$name"),$uuid")
      settings="address: 'https://$(bmc_address "$name")', ca_file: $dir/bmc/tls.crt"
    fi
    echo "pooldeck_bmc: {$settings, username: operator, password_file: $dir/bmc/password}" >"$dir/bmc/$name.yaml"
  done
  kill_cgroup service-redfish
  # Like a factory certificate, it has CA:TRUE and no subjectAltName.
  openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=bmc -keyout "$dir/bmc/tls.key" -out "$dir/bmc/tls.crt" 2>/dev/null
  serve redfish "$sushy/bin/python" "$tool/redfish.py" "$dir/bmc" "${systems[@]}"
  wait_for 60 'the Redfish emulator' inside bash -c ': </dev/tcp/127.0.0.1/443'
  for name in $(server_names); do install -D -m 644 "$dir/bmc/$name.yaml" "$dir/inventory/host_vars/$name/bmc.yaml"; done
}
