//! The builder and the validation of settings.

use std::time::Duration;

use anyhow::Result;
use retcd::{Config, Error, MemberBuilder, SpaceRecovery, TestCluster};

use crate::{single_member, url};

#[tokio::test]
async fn typed_settings_reach_the_member() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let builder = single_member(directory.path())
        .name("solo")
        .client_urls(url(0), url(1))
        .heartbeat_interval(Duration::from_millis(50))
        .election_timeout(Duration::from_secs(2))
        .quota_bytes(1 << 30)
        .memory_limit_bytes(4 << 30)
        .space_recovery(SpaceRecovery::Off)
        .self_repair(false);
    let member = tokio::spawn(builder.start()).await??;

    let client = member.client().await?;
    let listed = &client.member_list().await?.members[0];
    assert_eq!(listed.id, member.id());
    assert_eq!(listed.name, "solo");
    assert_eq!(listed.client_ur_ls, ["http://127.0.0.1:1"]);
    assert_eq!(client.status().await?.db_size_quota, 1 << 30);

    let config = member.config();
    assert_eq!(config.election_ticks(), 40);
    assert_eq!(config.memory_limit, "4294967296");
    assert_eq!(config.space_recovery, "off");
    assert_eq!(config.self_repair, "off");
    Ok(())
}

#[tokio::test]
async fn invalid_settings_are_refused_before_anything_is_written() -> Result<()> {
    let directory = tempfile::tempdir()?;
    for (flag, value) in
        [("space-recovery", "false"), ("no-such-flag", "1"), ("election-timeout", "1"), ("log-level", "warn")]
    {
        let result = single_member(directory.path()).flag(flag, value).start().await;
        assert!(matches!(&result, Err(Error::Config(text)) if text.contains(flag)), "{result:?}");
    }

    assert_eq!(directory.path().read_dir()?.count(), 0);
    assert!(matches!(TestCluster::start(0).await, Err(Error::Config(_))));
    Ok(())
}

#[tokio::test]
async fn both_ways_to_start_refuse_an_unknown_word_in_a_config() {
    let config = Config { space_recovery: "false".to_owned(), ..Config::default() };
    let expected = r#"invalid value "false" for --space-recovery: must be one of auto, on, off"#;

    assert_eq!(config.validate().unwrap_err().to_string(), expected);
    assert_eq!(retcd::start(&config, drop).err().unwrap().to_string(), expected);
    let result = MemberBuilder::from(config).start().await;
    assert!(matches!(result, Err(Error::Config(text)) if text == expected));
}
