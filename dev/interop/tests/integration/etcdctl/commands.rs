//! Runs the same scripts with upstream etcdctl and with retcd's, each against its own upstream server. retcd's etcdctl
//! follows 3.7.1, so in a run against 3.5 the changes since then are known differences.

use interop::known::Known;
use interop::member::Member;
use interop::programs::{etcd_version, retcd_binary, upstream, upstream_binary};
use interop::script::{Script, compare};
use interop::{block_on, scripts};

fn known() -> anyhow::Result<Known> {
    match std::env::var("RETCD_KNOWN").as_deref() {
        Ok("no") => Ok(Known::nothing()),
        _ if etcd_version() == "3.5" => Ok(Known::load()?.of(&["etcdctl", "etcdctl-3.5"])),
        _ => Ok(Known::load()?.of(&["etcdctl"])),
    }
}

macro_rules! tools {
    ($($name:ident: $module:ident, $script:ident;)*) => {$(
        #[test]
        fn $name() -> anyhow::Result<()> {
            let run = |tool: std::path::PathBuf| {
                let member = Member::start(&upstream(etcd_version()), &["--bcrypt-cost", "4"])?;
                block_on(async {
                    let mut script = Script::connect(&member, tool).await?;
                    scripts::$module::$script(&mut script).await?;
                    anyhow::Ok(script.into_entries())
                })
            };
            compare(&run(upstream_binary(etcd_version(), "etcdctl"))?, &run(retcd_binary("etcdctl"))?, &known()?)
        }
    )*};
}

tools! {
    keys: ctl_data, keys;
    txns: ctl_data, txns;
    leases: ctl_data, leases;
    maintenance: ctl_cluster, maintenance;
    command_line: ctl_cluster, command_line;
    sessions: ctl_concurrency, sessions;
    formats: ctl_formats, formats;
    endless: ctl_formats, endless;
    mistakes: ctl_formats, mistakes;
    surroundings: ctl_formats, surroundings;
    users_and_roles: ctl_auth, users_and_roles;
    logins: ctl_auth, logins;
    typed: ctl_auth, typed;
}
