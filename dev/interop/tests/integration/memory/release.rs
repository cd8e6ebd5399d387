//! Tests that a member releases the memory of a large response.

use anyhow::{Context, ensure};
use bench::process;
use interop::cluster::{ask, eventually};
use interop::member::Member;
use interop::programs::subject;
use interop::scripts::put;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutResponse, RangeRequest, RequestOp, TxnRequest, TxnResponse};

const VALUE_BYTES: usize = 1_000_000;
const COPIES: usize = 100;

#[test]
fn memory_of_a_large_answer_is_given_back() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    let used = || anyhow::Ok(process::memory(member.pid().context("the member runs")?)?.anon_bytes);
    let _: PutResponse = ask(&member, "/etcdserverpb.KV/Put", &put("large", &"v".repeat(VALUE_BYTES)))?;
    let before = used()?;
    let get = Request::RequestRange(RangeRequest { key: "large".into(), ..Default::default() });
    let request =
        TxnRequest { success: vec![RequestOp { request: Some(get) }; COPIES], ..Default::default() };
    let answer: TxnResponse = ask(&member, "/etcdserverpb.KV/Txn", &request)?;
    ensure!(answer.responses.len() == COPIES);
    eventually("most of it is free again", || Ok(used()? < before + (VALUE_BYTES * COPIES / 4) as u64))
}
