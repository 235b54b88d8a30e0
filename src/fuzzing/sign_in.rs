//! The fuzz targets for web tokens and sessions, and the samples of the root group's commands about them.

use crate::samples::USER;
use dfs_access::{KeyActions, SessionPolicy};
use dfs_core::codec;
use dfs_core::types::{CaGeneration, DfsPath, FileId, SecretKey, WallTime};
use dfs_proto::KeyScope;
use dfs_proto::notification::{
    NotificationRule, Progress, Subscription, SubscriptionChange, SubscriptionKey, Webhook,
};
use dfs_proto::sign_in::{Binding, ExternalAccount, IdentityId, Provider, Session, SessionSource};
use dfs_root::RootCommand;

const POLICY: &str = r#"{"Statement":[{"Effect":"Allow","Action":"s3:Get*","Resource":"arn:aws:s3:::b/${aws:username}/*",
    "Condition":{"StringLike":{"s3:prefix":"a*"}}},{"Effect":"Deny","NotAction":"s3:*","Resource":"*"}]}"#;

/// Reads bytes as a provider's keys, as claims and as a token. No unsigned token is valid.
pub(crate) fn web_token(bytes: &[u8]) {
    dfs_web::oidc::fuzz_token(bytes, &provider());
}

pub(crate) fn web_tokens() -> Vec<Vec<u8>> {
    let inputs = [
        r#"{"alg":"ES256","kid":"k","iss":"https://id.test","aud":["dfs"],"sub":"u:1","exp":9,"iat":0,
        "preferred_username":"Ann É@x","realm":{"groups":["eng","root"]}}"#,
        r#"{"alg":"EdDSA","iss":"https://id.test","keys":[{"kty":"OKP","crv":"Ed25519","x":"AAAA"},
        {"kty":"RSA","kid":"k","use":"sig","n":"AQAB","e":"AQAB"},{"kty":"oct","k":"AAAA"}]}"#,
    ];
    inputs.map(|it| it.as_bytes().to_vec()).into()
}

/// Reads bytes as the token of a session, as its body and as its policy. What is accepted reads back
/// unchanged.
pub(crate) fn session(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(policy) = SessionPolicy::parse(&text, &DfsPath::root()) {
        assert_eq!(codec::decode(&codec::encode(&policy)).ok(), Some(policy));
    }
    let body = dfs_identity::session_body(&text).unwrap_or(bytes.to_vec());
    if let Ok(session) = codec::decode::<Session>(&body) {
        assert_eq!(codec::decode(&codec::encode(&session)).ok(), Some(session));
    }
}

pub(crate) fn sessions() -> Vec<Vec<u8>> {
    let session = Session {
        ca: CaGeneration::FIRST,
        nonce: [1; 8],
        user: "ann".into(),
        source: SessionSource::Identity(IdentityId(USER.0.into())),
        scope: KeyScope {
            prefix: DfsPath::root(),
            actions: KeyActions::ALL,
            admin: false,
            expires: Some(WallTime(9)),
        },
        policy: Some(SessionPolicy::parse(POLICY, &DfsPath::root()).expect("it is valid")),
        created: WallTime(1),
        generation: dfs_proto::sign_in::SessionGeneration(2),
    };
    vec![POLICY.into(), codec::encode(&session)]
}

pub(crate) fn sign_in_commands() -> Vec<RootCommand> {
    let account = ExternalAccount {
        binding: Binding {
            issuer: provider().issuer,
            subject: "u1".into(),
            claims_at: WallTime(3),
        },
        name: "ann".into(),
        groups: vec!["admin".into()],
        admin: true,
    };
    let subscription = Subscription {
        key: SubscriptionKey {
            bucket: FileId(7),
            webhook: "hook".into(),
        },
        path: DfsPath::root(),
        rules: vec![NotificationRule::default()],
        author: "admin".into(),
        facts: Default::default(),
        is_admin: true,
        credential_expires: None,
        epoch: 1,
        progress: Progress::default(),
    };
    vec![
        RootCommand::SignIn(Box::new(account)),
        RootCommand::SetProvider(Box::new(provider())),
        RootCommand::RevokeIdentity {
            user: "admin".into(),
            id: IdentityId(5),
            now: WallTime(4),
        },
        RootCommand::SetWebhook(Box::new(Webhook {
            name: "hook".into(),
            url: SecretKey::new("https://hook.test/in"),
            token: None,
        })),
        RootCommand::ChangeSubscriptions(Box::new(SubscriptionChange::Configure {
            bucket: FileId(7),
            subscriptions: vec![subscription],
        })),
    ]
}

/// Returns a well-formed provider.
pub fn provider() -> Provider {
    Provider {
        name: "corp".into(),
        issuer: "https://id.test".into(),
        client_id: Some("dfs".into()),
        client_secret: None,
        audiences: Vec::new(),
        scopes: Vec::new(),
        name_claim: "preferred_username".into(),
        name_prefix: String::new(),
        groups_claim: "realm.groups".into(),
        group_map: vec![("eng".into(), "admin".into())],
        admin_groups: vec!["root".into()],
        subjects: vec!["*".into()],
        lifetime_ms: 60_000,
    }
}
