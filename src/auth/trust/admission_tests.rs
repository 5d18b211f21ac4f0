//! Tests of node admission.

use super::super::fixtures::{cluster, id, key};
use super::super::{Invitation, Removal, TokenId};
use super::*;

const NOW: Wall = Wall(1_800_000_000_000_000);

fn settings() -> ClusterSettings {
    ClusterSettings { pods: "10.240.0.0/22".parse().unwrap(), services: "10.96.0.0/16".parse().unwrap() }
}

fn token(n: u8) -> Token {
    Token {
        cluster: cluster(),
        issuer: id(1),
        id: TokenId([n; 16]),
        expires: Wall(NOW.0 + 1_000_000),
        addresses: Vec::new(),
        role: Default::default(),
        from: None,
    }
}

/// Returns the request of the machine with key `n` and token `n`.
fn request(n: u8, name: &str) -> JoinRequest {
    JoinRequest { token: token(n).text(&key(1)), id: id(n), name: name.into(), level: 1, address: None }
}

fn founder() -> Member {
    Member {
        cluster: cluster(),
        id: id(1),
        name: "n1".into(),
        tag: 1,
        pod_range: "10.240.0.0/24".parse().unwrap(),
        joined: NOW,
        token: None,
        by: id(1),
        role: Default::default(),
    }
}

fn table(members: &[Member]) -> Members {
    let records: Vec<_> = members.iter().map(|m| m.sign(&key(1))).collect();
    Members::of(cluster(), records.iter().map(Vec::as_slice))
}

fn admit(members: &[Member], request: &JoinRequest) -> Result<Member, JoinRefusal> {
    table(members).admit(&settings(), request, id(1), NOW)
}

#[test]
fn a_newcomer_gets_the_lowest_free_tag_and_range() {
    let second = admit(&[founder()], &request(2, "n2")).unwrap();
    assert_eq!((second.name.as_str(), second.tag), ("n2", 2));
    assert_eq!(second.pod_range, "10.240.1.0/24".parse().unwrap());
    assert_eq!((second.token, second.by), (Some(TokenId([2; 16])), id(1)));
    let third = admit(&[founder(), second.clone()], &request(3, "n3")).unwrap();
    assert_eq!((third.tag, third.pod_range.to_string().as_str()), (3, "10.240.2.0/24"));
    let refilled = admit(&[founder(), third], &request(4, "n4")).unwrap();
    assert_eq!((refilled.tag, refilled.pod_range), (2, second.pod_range));
}

#[test]
fn the_same_machine_gets_the_same_record_again() {
    let second = admit(&[founder()], &request(2, "n2")).unwrap();
    let again = admit(&[founder(), second.clone()], &request(2, "renamed")).unwrap();
    assert_eq!(again, second);
    let late = table(&[founder(), second.clone()]).admit(&settings(), &request(2, "n2"), id(1), Wall(i64::MAX));
    assert_eq!(late, Ok(second.clone()));
    let other = JoinRequest { id: id(2), ..request(3, "n2") };
    assert_eq!(admit(&[founder(), second.clone()], &other), Ok(second), "a member may retry with a different token");
}

#[test]
fn a_taken_name_gets_a_suffix() {
    let mut members = vec![founder()];
    for (n, name) in [(2, "n1-2"), (3, "n1-3")] {
        let member = admit(&members, &request(n, "n1")).unwrap();
        assert_eq!(member.name, name);
        members.push(member);
    }
    let long = "a".repeat(63);
    let named = [Member { name: long.clone(), ..founder() }];
    assert_eq!(admit(&named, &request(2, &long)).unwrap().name, format!("{}-2", "a".repeat(61)));
}

#[test]
fn invalid_name_is_refused() {
    for name in ["", "UPPER", "a_b", "-a", &"a".repeat(64), &"ü".repeat(40)] {
        assert!(matches!(admit(&[founder()], &request(2, name)), Err(JoinRefusal::Name { .. })), "{name}");
    }
}

#[test]
fn another_clusters_token_is_refused_naming_both() {
    let foreign = Token { cluster: ClusterId([0xab; 32]), ..token(2) };
    let request = JoinRequest { token: foreign.text(&key(1)), ..request(2, "n2") };
    let why = admit(&[founder()], &request).unwrap_err().to_string();
    assert!(why.contains("abababababababab,") && why.contains(&cluster().to_string()[..16]), "{why}");
}

#[test]
fn expired_used_forged_and_foreign_tokens_are_refused() {
    let refused = |members: &[Member], token: &Token, signer: u8| {
        let request = JoinRequest { token: token.text(&key(signer)), ..request(5, "n5") };
        admit(members, &request).unwrap_err()
    };
    let expired = Token { expires: NOW, ..token(2) };
    assert_eq!(refused(&[founder()], &expired, 1), JoinRefusal::Expired(NOW));
    assert!(JoinRefusal::Expired(NOW).to_string().contains("2027-01-15T08:00:00Z"));
    let second = admit(&[founder()], &request(2, "n2")).unwrap();
    assert_eq!(refused(&[founder(), second], &token(2), 1), JoinRefusal::Used("n2".into()));
    assert_eq!(refused(&[founder()], &token(2), 9), JoinRefusal::Token(BadToken::Forged));
    let unknown_issuer = Token { issuer: id(9), ..token(2) };
    assert_eq!(refused(&[founder()], &unknown_issuer, 9), JoinRefusal::Issuer(id(9)));
}

#[test]
fn full_cluster_refuses() {
    let mut members = vec![founder()];
    for n in 2..=4 {
        members.push(admit(&members, &request(n, "n")).unwrap());
    }
    let why = admit(&members, &request(5, "n")).unwrap_err();
    assert_eq!(why, JoinRefusal::Full(settings().pods));
}

#[test]
fn only_a_member_admits() {
    assert_eq!(table(&[]).admit(&settings(), &request(2, "n2"), id(1), NOW), Err(JoinRefusal::NotAMember));
}

#[test]
fn json_round_trips_and_debug_hides_token() {
    let original = request(2, "n2");
    let read: JoinRequest = serde_json::from_str(&serde_json::to_string(&original).unwrap()).unwrap();
    assert_eq!(read, original);
    assert!(!format!("{original:?}").contains("SK1"));
    let record = founder().sign(&key(1));
    let admission = Admission { member: record.clone(), members: vec![record], settings: settings() };
    let text = serde_json::to_string(&admission).unwrap();
    assert!(text.len() < 900, "{}", text.len());
    assert_eq!(serde_json::from_str::<Admission>(&text).unwrap(), admission);
}

#[test]
fn an_ipv6_range_admits_no_other_address() {
    let narrow = Token { from: "2001:db8:1::/48".parse().ok(), ..token(2) };
    let members = Members::of(cluster(), [&founder().sign(&key(1))[..]]);
    let is_admitted = |address: &str| {
        let request = JoinRequest { token: narrow.text(&key(1)), address: address.parse().ok(), ..request(2, "n2") };
        members.admit(&settings(), &request, id(1), NOW).is_ok()
    };
    assert_eq!(["2001:db8:1::7", "2001:db8:2::7", "192.0.2.7", ""].map(is_admitted), [true, false, false, false]);
}

#[test]
fn a_token_gives_its_role_to_a_machine_in_its_range_only() {
    let narrow = Token { role: Role::Worker, from: "192.0.2.0/24".parse().ok(), ..token(2) };
    assert_eq!(Token::parse(&narrow.text(&key(1))), Ok(narrow.clone()));
    let members = Members::of(cluster(), [&founder().sign(&key(1))[..]]);
    let admit = |address: &str| {
        let request = JoinRequest { token: narrow.text(&key(1)), address: address.parse().ok(), ..request(2, "n2") };
        members.admit(&settings(), &request, id(1), NOW).map(|member| member.role)
    };
    assert_eq!(admit("192.0.2.7"), Ok(Role::Worker));
    assert!(matches!([admit("192.0.3.7"), admit("")], [Err(JoinRefusal::Address(..)), Err(JoinRefusal::Address(..))]));
}

/// Returns the request of key `n` through member `via`, with a version 3 worker token.
fn proved(n: u8, requested: &str, assigned: Option<&str>, via: u8) -> JoinRequest {
    let text = Invitation::issue(&Token { role: Role::Worker, ..token(2) }, assigned, &[], &key(1));
    JoinRequest { token: Invitation::parse(&text).unwrap().present(&id(n), &id(via)), ..request(n, requested) }
}

#[test]
fn a_proved_token_assigns_its_name_and_admits_once() {
    let second = admit(&[founder()], &proved(2, "host", Some("till"), 1)).unwrap();
    assert_eq!((second.name.as_str(), second.role), ("till", Role::Worker));
    assert_eq!(admit(&[founder(), second], &proved(3, "n3", None, 1)), Err(JoinRefusal::Used("till".into())));
    assert_eq!(admit(&[founder()], &proved(2, "n2", Some("n1"), 1)), Err(JoinRefusal::NameTaken("n1".into())));
    assert_eq!(admit(&[founder()], &proved(2, "n2", None, 9)), Err(JoinRefusal::Intermediary(id(9))));
}

#[test]
fn a_workers_suffix_skips_the_names_of_removed_members() {
    let former = admit(&[founder()], &request(5, "n1")).unwrap().sign(&key(1));
    let removal = Removal { at: NOW, by: id(1), lost: None, manifest: None }.sign(&former, &key(1));
    let members = Members::of(cluster(), [&founder().sign(&key(1))[..], &removal]);
    let name = |request: &JoinRequest| members.admit(&settings(), request, id(1), NOW).unwrap().name;
    assert_eq!([name(&proved(2, "n1", None, 1)), name(&request(2, "n1"))], ["n1-3", "n1-2"]);
}
