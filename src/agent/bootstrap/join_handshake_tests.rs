//! Tests of both sides of the join handshake, in one process.

use ed25519_dalek::SigningKey;

use skein_auth::trust::{Member, Token, TokenId};
use skein_base::time::Wall;

use super::*;

impl JoinClient<'_> {
    async fn handshake(
        &self,
        member: NodeId,
        mut stream: Stream,
        check_settings: impl Fn(&ClusterSettings) -> Result<(), String>,
    ) -> Result<Admitted, JoinError> {
        let hello = self.greet(member, &mut stream).await?;
        self.apply(member, hello, stream, check_settings).await
    }
}

const NOW: Wall = Wall(1_800_000_000_000_000);

fn key(n: u8) -> SigningKey {
    SigningKey::from_bytes(&[n; 32])
}

fn id(n: u8) -> NodeId {
    NodeId(key(n).verifying_key().to_bytes())
}

/// Returns the first member of the cluster created with key `n`.
fn founder(n: u8) -> Member {
    Member {
        cluster: ClusterId::created_by(id(n)),
        id: id(n),
        name: "n1".into(),
        tag: 1,
        pod_range: "10.240.0.0/24".parse().unwrap(),
        joined: NOW,
        token: None,
        by: id(n),
        role: Default::default(),
    }
}

fn settings() -> ClusterSettings {
    ClusterSettings { pods: "10.240.0.0/12".parse().unwrap(), services: "10.96.0.0/16".parse().unwrap() }
}

fn token() -> Token {
    let cluster = ClusterId::created_by(id(1));
    Token {
        cluster,
        issuer: id(1),
        id: TokenId([5; 16]),
        expires: Wall(i64::MAX),
        addresses: Vec::new(),
        role: Default::default(),
        from: None,
    }
}

/// Joins with key 9 the cluster created with key `n`, whose node decides with `verdict`. Also returns whether the node
/// was asked.
async fn apply(
    n: u8,
    verdict: impl Fn(&Members, &JoinRequest) -> JoinResult + Send + 'static,
    check_settings: impl Fn(&ClusterSettings) -> Result<(), String>,
) -> (Result<Admitted, JoinError>, bool) {
    let record = founder(n).sign(&key(n));
    let (joins, mut asked) = mpsc::channel::<(JoinRequest, oneshot::Sender<JoinResult>)>(1);
    let (ca_cert, ca_key) = ("CERT".to_owned(), Some("KEY".to_owned()));
    let server = JoinServer {
        chain: vec![hex::encode(&record)],
        settings: settings(),
        ca_cert,
        ca_key,
        trust_state: watch::channel(Arc::default()).1,
        joins,
    };
    let (client_stream, server_stream) = tokio::io::duplex(1024);
    let served = tokio::spawn(async move { server.serve((id(9), None), Vec::new(), Box::new(server_stream)).await });
    let node = tokio::spawn(async move {
        let Some((request, reply)) = asked.recv().await else { return false };
        let members = Members::of(founder(n).cluster, [record.as_slice()]);
        let _ = reply.send(verdict(&members, &request));
        true
    });
    let invitation = Invitation::parse(&token().text(&key(1))).unwrap();
    let client = JoinClient { invitation: &invitation, id: id(9), name: "n2" };
    let result = client.handshake(id(n), Box::new(client_stream), check_settings).await;
    let _ = served.await;
    (result, node.await.unwrap())
}

fn admit(members: &Members, request: &JoinRequest) -> JoinResult {
    assert_eq!(request.id, id(9));
    let member = members.admit(&settings(), request, id(1), NOW)?.sign(&key(1));
    let members = vec![founder(1).sign(&key(1)), member.clone()];
    Ok(Admission { member, members, settings: settings() })
}

#[tokio::test]
async fn valid_token_is_admitted_with_ca() {
    let Ok(admitted) = apply(1, admit, |_| Ok(())).await.0 else { panic!("is not admitted") };
    assert_eq!(Member::read(&admitted.admission.member).unwrap().name, "n2");
    assert_eq!((admitted.ca_cert.as_str(), admitted.ca_key.as_deref()), ("CERT", Some("KEY")));
}

#[tokio::test]
async fn large_cluster_withholds_ca_key() {
    let many = |members: &Members, request: &JoinRequest| {
        let mut admission = admit(members, request)?;
        admission.members.resize(4, Vec::new());
        Ok(admission)
    };
    let Ok(admitted) = apply(1, many, |_| Ok(())).await.0 else { panic!("is not admitted") };
    assert_eq!(admitted.ca_key, None);
}

#[tokio::test]
async fn another_cluster_never_sees_the_token() {
    let (result, asked) = apply(2, |_, _| panic!("the node must not be asked"), |_| Ok(())).await;
    let Err(JoinError::Transient(why)) = result else { panic!("the other cluster was trusted") };
    let ids = [1, 2].map(|n| ClusterId::created_by(id(n)).to_string()[..16].to_owned());
    assert!(ids.iter().all(|id| why.contains(id)) && !asked, "{why}");
}

#[tokio::test]
async fn range_conflict_aborts_before_token_is_sent() {
    let (result, asked) = apply(1, |_, _| panic!("the node must not be asked"), |_| Err("overlaps".into())).await;
    assert_eq!(result.err(), Some(JoinError::Permanent("overlaps".into())));
    assert!(!asked);
}

#[tokio::test]
async fn distinguishes_transient_from_permanent_refusals() {
    let refused = apply(1, |_, _| Err(Declined::permanent("the token is used")), |_| Ok(())).await.0;
    assert_eq!(refused.err(), Some(JoinError::Permanent("the token is used".into())));
    let transient = apply(1, |_, _| Err(Declined::transient("no leader: try again")), |_| Ok(())).await.0;
    assert_eq!(transient.err(), Some(JoinError::Transient("no leader: try again".into())));
}

#[test]
fn version_mismatch_is_reported_despite_unknown_fields() {
    let hello = serde_json::json!({"protocol": 7, "novelty": true});
    let why = read_hello(hello, ClusterId([0; 32]), id(1)).unwrap_err();
    assert!(matches!(why, JoinError::Permanent(text) if text.contains("version 7") && text.contains("version 1")));
    assert!(matches!(read_hello(serde_json::json!([]), ClusterId([0; 32]), id(1)), Err(JoinError::Transient(_))));
}

#[tokio::test]
async fn member_that_hangs_up_counts_as_busy() {
    let invitation = Invitation::parse(&token().text(&key(1))).unwrap();
    let client = JoinClient { invitation: &invitation, id: id(9), name: "n2" };
    let (stream, _) = tokio::io::duplex(1);
    assert!(matches!(client.handshake(id(1), Box::new(stream), |_| Ok(())).await, Err(JoinError::Busy(_))));
}
