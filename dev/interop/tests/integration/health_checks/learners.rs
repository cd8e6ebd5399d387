//! Healthy clusters with a learner.

use super::*;

#[test]
fn a_learner_is_examined_through_a_voter() -> anyhow::Result<()> {
    for program in [subject(), oracle()] {
        let mut cluster = Cluster::start(&[&subject()], &["--bcrypt-cost=4"])?;
        cluster.join(&program, &["--learner"], &["--bcrypt-cost=4"])?;
        eventually("the learner starts", || Ok(interop::cluster::status(&cluster.members[1]).is_ok()))?;
        let (voter, learner) = (&cluster.members[0].client_url(), &cluster.members[1].client_url());

        let check = |login: &str| {
            // The default of `--wait` is longer than a command may run in a test.
            let verdict = json(learner, &format!("member safe-to-stop n1 --wait{login}"))?;
            ensure!(verdict["blockers"].to_string().contains("add a voter's client URL"), "{verdict}");

            let both = format!("{learner},{voter}");
            await_answer(
                || json(&both, &format!("member safe-to-stop n1{login}")),
                |verdict| verdict["safe"] == true,
            )?;

            let doctor = format!("doctor --cluster --for=100ms --only=no-answer,login-wanted{login}");
            await_answer(|| json(voter, &doctor), |report| report["well"] == true)
        };

        check("")?;
        for line in ["user add root:pw", "user grant-role root root", "auth enable"] {
            etcdctl(voter, line)?.success()?;
        }
        check(" --user=root:pw")?;
    }
    Ok(())
}
