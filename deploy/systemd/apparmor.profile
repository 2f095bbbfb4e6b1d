# Written by Metastore's installation. Put your own rules into local/metastore.
# Lets metastored create user namespaces, which the sandbox of jobs needs, where AppArmor restricts them, as on
# Ubuntu 24.04. It confines nothing. AppArmor 3 has no such restriction, and cannot parse this file.

abi <abi/4.0>,
include <tunables/global>

@{METASTORED} = "/usr/bin/metastored" "/opt/metastore/bin/metastored"

profile metastore @{METASTORED} flags=(unconfined) {
  userns,

  include if exists <local/metastore>
}
