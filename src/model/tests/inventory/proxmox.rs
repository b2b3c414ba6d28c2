//! What VMs take from the inventory. Invalid settings are among the snapshot cases.

use pooldeck_model::inventory;

use super::project;

#[test]
fn vms_inherit_from_the_all_group_only() {
    let all = r#"
ansible_user: ops
ansible_host: "{{ inventory_hostname }}.example.org"
ansible_ssh_common_args: -J gate
mirror: registry.example.org
pooldeck_kubernetes: { images: "{{ mirror }}/k8s" }
pooldeck_proxmox:
  url: https://pve.example.org:8006/api2/json
  token_id: pooldeck@pve!captain
  token_env: PROXMOX_TOKEN
  addresses: 10.0.0.0-10.0.0.3/24
  gateway: 10.0.0.1
  ssh_public_keys: ../id.pub
"#;
    let dir = project(&[
        ("inventory/hosts", "s01\n"),
        ("inventory/group_vars/all.yaml", all),
        ("inventory/group_vars/ungrouped.yaml", "pooldeck_zone: a"),
        ("inventory/id.pub", "ssh-ed25519 AAAAkey ops@jump1\n"),
    ]);
    let root = dir.path().join("inventory/hosts");
    let settings = inventory::read(&root).unwrap().proxmox.unwrap();
    assert_eq!(settings.login.url, "https://pve.example.org:8006");
    assert_eq!((&*settings.user, settings.max_automatic_vms), ("ops", 0));
    assert_eq!(settings.ssh_public_keys, ["ssh-ed25519 AAAAkey"]);
    let addresses = settings.addresses.unwrap().addresses();
    assert_eq!(
        addresses.map(|it| it.octets()[3]).collect::<Vec<_>>(),
        [2, 3]
    );
    let defaults = &settings.defaults;
    assert_eq!(
        defaults.repos.images.as_deref(),
        Some("registry.example.org/k8s")
    );
    assert_eq!(
        (defaults.access.proxy_jump(), &defaults.zone),
        (Some("gate"), &None)
    );
}
