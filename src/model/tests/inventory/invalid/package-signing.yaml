all:
  hosts:
    unsigned:
      pooldeck_kubernetes: { packages: "http://mirror/apt", insecure_registry: true }
    unpinned:
      pooldeck_kubernetes: { packages: "http://mirror/apt", packages_key: "http://mirror/key" }
    short-key-id:
      pooldeck_kubernetes: { packages_key_fingerprint: 9A296436 }
