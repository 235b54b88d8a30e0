//! Pure: the limits of the root group's tables.

/// Number of ticket keys kept: today's, and the older ones that running transfers still use.
pub const TICKET_KEYS_KEPT: u64 = 3;

/// Maximum number of ring epochs whose chunks are moving at once. A further change must wait.
pub const EPOCHS_OPEN_MAX: usize = 8;

/// Maximum number of unspent tokens.
pub const TOKENS_MAX: usize = 1_000;

/// Maximum lifetime of a token, in milliseconds.
pub const TOKEN_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// Maximum number of users, including removed ones. One cluster view holds them all, and must fit
/// in a frame.
pub const USERS_MAX: usize = 20_000;

/// Maximum number of groups of users: one for each user, and a quarter more.
pub const USER_GROUPS_MAX: usize = 25_000;

/// Maximum number of supplementary groups of one user. Each of the user's log entries lists them.
pub const SUPPLEMENTARY_GROUPS_MAX: usize = 32;

/// Maximum number of access keys of one user: one for each program, and some to rotate them.
pub const USER_ACCESS_KEYS_MAX: usize = 32;

/// Maximum number of access keys of all users. With the longest prefixes, ids and secrets they take
/// 3 MB of the cluster view.
pub const ACCESS_KEYS_MAX: usize = 5_000;

/// Maximum length of an access key's path prefix, in bytes.
pub const KEY_PREFIX_BYTES_MAX: usize = 256;

/// Maximum number of child shards. Every node caches the locations of all of them.
pub const SHARDS_MAX: usize = 100_000;

/// Maximum number of groups that are recorded as differing. Each adds about 20 bytes to the cluster view.
pub(crate) const DISAGREEMENTS_MAX: usize = 10_000;

/// A shard that is not registered this long after its allocation no longer counts for its user: the
/// split has failed. A split takes a few seconds.
pub(crate) const SHARD_REGISTRATION_MS_MAX: u64 = 60_000;

/// Number of ids in a range that a shard gets. The shard asks for the next range when half of one
/// is left, which at 60,000 ids a second outlasts ten hours without the root group. Two million
/// ranges lie below 2^53, up to which JSON readers keep numbers exact.
pub const ID_RANGE_LEN: u64 = 1 << 32;

/// Maximum number of nodes that ever joined. One cluster view holds them all.
pub const NODES_MAX: usize = 20_000;

/// Number of events kept: months of an ordinary cluster, in a few megabytes.
pub(crate) const EVENTS_KEPT: u64 = 10_000;

/// Maximum number of identities that are listed for one user: all devices, and a year of rebuilt ones.
pub(crate) const USER_IDENTITIES_MAX: usize = 500;

/// Maximum number of revoked identities of one user whose certificates may not have expired. Each takes
/// 13 bytes of the cluster view.
pub(crate) const USER_REVOCATIONS_MAX: usize = 200;

/// Maximum number of OpenID Connect providers. Each request of a bound user decodes them.
pub(crate) const PROVIDERS_MAX: usize = 16;

/// Maximum number of webhooks.
pub(crate) const WEBHOOKS_MAX: usize = 100;

/// Maximum encoded size of a provider or a webhook, in bytes.
pub(crate) const DEFINITION_BYTES_MAX: usize = 16 << 10;

/// Maximum number of subscriptions. The root leader keeps a watch open for each.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 1_000;

/// Maximum number of subscriptions of one ordinary user, so that one user cannot take all.
pub(crate) const USER_SUBSCRIPTIONS_MAX: usize = 100;

/// Maximum number of attachments of volumes. With the longest paths they take 3 MB of the cluster view.
pub(crate) const ATTACHMENTS_MAX: usize = 10_000;
