//! The options that set a volume's access mode, storage attributes and rate limits.

use manage::backups::ScheduleName;
use manage::layout::Change;
use manage::volumes::{AccessMode, KeyName, parse_bandwidth};

#[derive(clap::Args)]
pub struct Settings {
    /// With exclusive, the volume has one writer at a time. The default for a new volume is the setting volume.access.
    #[arg(long, value_name = "exclusive|shared", value_parser = parse_access)]
    access: Option<AccessMode>,
    /// Target number of replicas, and the minimum needed to acknowledge a write.
    #[arg(long, value_name = "NORM[:MIN]")]
    replicas: Option<String>,
    /// Storage tier of the replicas.
    #[arg(long, value_name = "0..3")]
    tier: Option<String>,
    /// Unit that holds at most one replica: disk, host, rack, row or room.
    #[arg(long, value_name = "DOMAIN")]
    failure_domain: Option<String>,
    /// With sync, every write is on disk when it completes, even if the guest does not flush.
    #[arg(long, value_name = "flush|sync")]
    durability: Option<String>,
    /// Erasure code the quiet chunks in K data and M parity shards, such as 4+2. It needs K+M failure domains.
    #[arg(long, value_name = "K+M|none")]
    encoding: Option<String>,
    /// Time without a write after which a chunk is encoded. The default is 1d.
    #[arg(long, value_name = "DURATION")]
    encode_after: Option<String>,
    /// Ask no questions, and accept an encoding that survives fewer failures than the replicas. Without a
    /// terminal, such an encoding is refused otherwise.
    #[arg(short, long)]
    pub yes: bool,
    /// Most requests per second, or 0 for no limit.
    #[arg(long, value_name = "N")]
    iops: Option<u64>,
    /// Most bytes per second, such as 200M, or 0 for no limit.
    #[arg(long, value_name = "BYTES", value_parser = parse_bandwidth)]
    bandwidth: Option<u64>,
    /// Include the volume in this backup schedule, whatever its patterns are.
    #[arg(long, value_name = "NAME|none")]
    backup_schedule: Option<String>,
}

/// The options of the commands that give a volume new content.
#[derive(clap::Args)]
pub struct NewSettings {
    #[command(flatten)]
    pub settings: Settings,
    /// Encrypt the volume with a random key, which this host's encryption key `default` protects.
    #[arg(long)]
    encrypt: bool,
    /// Like --encrypt, with the encryption key of this name.
    #[arg(long, value_name = "KEY")]
    encryption_key: Option<KeyName>,
}

impl NewSettings {
    pub fn parse(&self) -> manage::Result<manage::volumes::Settings> {
        let encryption_key = self.encryption_key.or(self.encrypt.then(KeyName::default));
        Ok(manage::volumes::Settings { encryption_key, ..self.settings.parse()? })
    }
}

fn parse_access(text: &str) -> Result<AccessMode, &'static str> {
    AccessMode::from_name(&text.to_ascii_lowercase()).ok_or("expected exclusive or shared")
}

impl Settings {
    pub fn parse(&self) -> manage::Result<manage::volumes::Settings> {
        let Settings {
            access,
            replicas,
            tier,
            failure_domain,
            durability,
            encoding,
            encode_after,
            yes,
            iops,
            bandwidth,
            backup_schedule,
        } = self;
        let named = [
            ("replicas", replicas),
            ("tier", tier),
            ("failure-domain", failure_domain),
            ("durability", durability),
            ("encoding", encoding),
            ("encode-after", encode_after),
        ];
        let given: Vec<String> =
            named.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?))).collect();
        Ok(manage::volumes::Settings {
            layout: Change { allows_less_redundancy: *yes, ..Change::parse(&given)? },
            access: *access,
            iops: *iops,
            bandwidth: *bandwidth,
            encryption_key: None,
            backup_schedule: backup_schedule.as_deref().map(ScheduleName::parse_setting).transpose()?,
        })
    }
}
