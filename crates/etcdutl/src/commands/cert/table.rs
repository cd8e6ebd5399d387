//! The subcommands and flags of `cert`.

use cli::{Arguments, CommandSpec, FlagSpec, Kind};

use crate::commands::Run;

const DAYS: FlagSpec =
    FlagSpec::new("days", Kind::Uint, "validity period of the certificates, in days").default("365");
const CA_DAYS: FlagSpec =
    FlagSpec::new("ca-days", Kind::Uint, "validity period of the CAs, in days").default("3650");
const INITIAL_CLUSTER: FlagSpec = FlagSpec::new(
    "initial-cluster",
    Kind::Text,
    "all members, as comma-separated name=peer-url pairs (required)",
)
.required();
const HOSTS: FlagSpec = FlagSpec::new(
    "hosts",
    Kind::List,
    "further host names and IP addresses of the members, such as a load balancer's",
);
const INSTALL_DIR: FlagSpec = FlagSpec::path(
    "install-dir",
    "where each member's files will be on its machine (default: where they are written)",
);
const DATA_DIR: FlagSpec = FlagSpec::path(
    "data-dir",
    "data directory on each member's machine (default: NAME.etcd in the current directory, or in /var/lib/etcd with --install-dir)",
);
const NO_COMMON_NAME: FlagSpec = FlagSpec::new(
    "no-common-name",
    Kind::Bool,
    "identify no user, as the JSON API requires when authentication is enabled",
);

pub const COMMAND: CommandSpec<Run> = CommandSpec::group(
    "cert",
    "Issues, renews and revokes the TLS certificates of a cluster",
    &[
        CommandSpec::command("create", " <directory>", Run::CertCreate, "Creates the CAs, certificates and configuration files of a cluster")
            .flags(&[INITIAL_CLUSTER, HOSTS, INSTALL_DIR, DATA_DIR, DAYS, CA_DAYS])
            .offers(Arguments::Files)
            .exactly(1)
            .long(
                "Writes one folder for each member, the folder admin for etcdctl, and the folder ca with one CA for\n\
                 clients and one for peers. Nothing is overwritten. A member serves clients one port below its peer\n\
                 port, and metrics one port above it: 2379 and 2381 for m1=https://10.0.0.1:2380.\n",
            ),
        CommandSpec::command("add-member", " <directory> <name>", Run::CertAddMember, "Writes the folder of a new, replaced or moved member")
            .flags(&[INITIAL_CLUSTER, HOSTS, INSTALL_DIR, DATA_DIR, DAYS])
            .offers(Arguments::Files)
            .exactly(2)
            .long(
                "Writes the folder of a new, replaced or moved member. List all members in --initial-cluster, this one at\n\
                 its new address. An existing folder keeps its keys, its data-dir and your other settings, and its\n\
                 certificates get the new address beside the old ones. A new folder gets the settings, directories\n\
                 and host names that the folders of the other members have in common.\n",
            ),
        CommandSpec::command("add-client", " <directory> <name>", Run::CertAddClient, "Creates a folder with a client certificate for the user with this name")
            .flags(&[NO_COMMON_NAME, DAYS])
            .offers(Arguments::Files)
            .exactly(2),
        CommandSpec::command("renew", " <directory> [name...]", Run::CertRenew, "Renews the certificates of members and clients")
            .flags(&[HOSTS, DAYS])
            .offers(Arguments::Files)
            .long(
                "Renews the certificates in the named folders, or in all. Each keeps its CA, names and key, and may\n\
                 have expired. No file is replaced until every new certificate is verified against its CA and key.\n\
                 Revoked certificates are not renewed.\n",
            ),
        CommandSpec::command("revoke", " <directory> <name>...", Run::CertRevoke, "Revokes the certificate of a client")
            .offers(Arguments::Files)
            .long(
                "Revokes the certificate in a client's folder, with its earlier and later renewals. The revocation list\n\
                 ca.crl is written to the folder of each member, and takes effect once it is installed. The command\n\
                 fails during a rotation of the CA, and if a folder that you do not name has a valid certificate for\n\
                 the same user.\n",
            ),
    ],
)
.in_full();
