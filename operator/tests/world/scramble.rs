//! Makes an observed state contradictory, as edited objects, stale caches and faulty members can.

use operator::api::Start;
use operator::plan::{Grow, Member, PodState, Volume, World};

use super::Random;

pub fn scramble(world: &mut World, random: &mut Random) {
    let index = random.below(world.members.len().max(1));
    let peers = world.roster.as_mut().map(|roster| &mut roster.peers);
    let peer = peers.and_then(|peers| peers.get_mut(index));

    match (random.below(16), peer) {
        (0, Some(peer)) => peer.serves = !peer.serves,
        (1, Some(peer)) => peer.learner = !peer.learner,
        (2, Some(peer)) => peer.foreign = !peer.foreign,
        (3, Some(peer)) => peer.id = 0,
        (4, _) => world.roster = None,
        (5, _) => world.wanted.size = random.below(6),
        (6, _) => world.noted.epoch += [-1, 1][random.below(2)],
        _ => {
            if let Some(member) = world.members.get_mut(index) {
                scramble_member(member, random);
            }
        }
    }
}

fn scramble_member(member: &mut Member, random: &mut Random) {
    let uid = "other".to_owned();

    match random.below(16) {
        0 => member.begun = !member.begun,
        1 => member.voted = !member.voted,
        2 => member.filling = !member.filling,
        3 => member.alone = !member.alone,
        4 => member.raising = !member.raising,
        5 => member.leaving = !member.leaving,
        6 => member.epoch += [-1, 1][random.below(2)],
        7 => member.start = [Start::New, Start::Join, Start::Restore, Start::Recover][random.below(4)],
        8 => member.id = None,
        9 => member.volume = Volume::None,
        10 => member.volume = Volume::Other { uid },
        11 => member.volume = Volume::Leaving { uid },
        12 => member.volume = Volume::Here { uid, grow: Grow::Never },
        13 => member.pod.iter_mut().for_each(|pod| pod.state = PodState::Leaving { stuck: true }),
        _ => member.pod = None,
    }
}
