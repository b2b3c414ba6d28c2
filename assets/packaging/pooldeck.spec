# Packages the files that `build` has staged.

# Leave the binary as it is, and produce no debug package.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio

Name: pooldeck
Version: %{package_version}
Release: 1
Summary: Manage on-premises servers as pools of Kubernetes clusters
License: Apache-2.0
Requires: /usr/bin/ssh
Requires(post): systemd
Requires(preun): systemd
Recommends: ca-certificates
Suggests: ansible-core, ipmitool

%description
pooldeck creates, resizes, upgrades and heals kubeadm clusters over SSH.
This package contains the command line, the dashboard and the captain.

%install
cp -a "%{staged}/." "%{buildroot}"

%post -f %{_sourcedir}/postinst

%preun -f %{_sourcedir}/prerm

%postun -f %{_sourcedir}/postrm

%files
%config(noreplace) /etc/default/pooldeck
/usr/bin/pooldeck
/usr/lib/systemd/system/*.service
/usr/lib/sysusers.d/pooldeck.conf
/usr/lib/tmpfiles.d/pooldeck.conf
/usr/share/bash-completion/completions/pooldeck
/usr/share/fish/vendor_completions.d/pooldeck.fish
/usr/share/zsh/site-functions/_pooldeck
/usr/share/pooldeck
%dir /usr/share/doc/pooldeck
%doc /usr/share/doc/pooldeck/CHANGELOG.md
%license /usr/share/doc/pooldeck/copyright
%doc /usr/share/man/man1/*
