# `cargo xtask dist` fills in the values, and builds this from the files of the .deb.

# The files are complete, so nothing may strip, repack or compile them.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: metastore
Version: @VERSION@
Release: 1
Summary: Runs Flink and JVM jobs on plain Linux hosts
License: Apache-2.0
Packager: @MAINTAINER@
AutoReqProv: no
Requires: glibc >= @GLIBC@, libgcc, bash, tar, findutils, diffutils
Requires(post): shadow-utils
Recommends: java-17-openjdk-headless

%description
Metastore starts a job once, and keeps it running through failures and
upgrades with its state. Its source of truth is a replicated key-value store
with the API of etcd.

This package has the server, the command-line client, the systemd units and
the plugins for Flink. It starts no service by itself.

%install
cp -a "%{tree}/." "%{buildroot}"
mv "%{buildroot}/usr/share/zsh/vendor-completions" "%{buildroot}/usr/share/zsh/site-functions"
rm -r "%{buildroot}/usr/share/lintian"

%post -f %{scripts}/postinst

%preun -f %{scripts}/prerm

%files
%defattr(-,root,root,-)
/usr/bin/*
/usr/lib/systemd/system/*
/usr/share/metastore
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/metastore
%config(noreplace) /etc/needrestart/conf.d/metastore.conf
