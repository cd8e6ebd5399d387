# shellcheck shell=sh
# Copies a stopped member's data to a new directory with a raised revision. It can be repeated, and changes no old file.
# The member image has a shell, but no other utilities.
#
#   sh -c SCRIPT raise OLD NEW SALVAGE-FLAG...
set -eu
old=$1 new=$2
shift 2

contents() { while IFS= read -r line || [ -n "$line" ]; do printf %s "$line"; done < "$1"; }
refuse() { echo "the copy is not used, because etcdutl salvage reports $1"; exit 1; }

# Frees the space of a copy that is not used. The report comes first, so that a partly emptied copy is never accepted.
discard() {
  for file in "$new/member/salvage-report.json" "$new.reserve" "$new"/member*/snap/* "$new"/member*/wal*/*; do
    [ ! -f "$file" ] || : > "$file"
  done
}

# The member may have run on an accepted copy.
[ ! -e "$new.accepted" ] || exit 0
trap discard EXIT

# A run that is killed cannot discard its copy, so the operator starts another. The third only discards.
[ ! -e "$new.second-run" ] || { echo "the copy was interrupted twice, possibly for lack of memory"; exit 1; }
[ ! -e "$new.first-run" ] || : > "$new.second-run"
: > "$new.first-run"

# The directory appears complete or not at all. Status 2 means that the report has findings.
[ -d "$new/member" ] || etcdutl salvage "$old" --data-dir "$new" "$@" > /dev/null || [ $? = 2 ]

# Only a person may accept damaged data. The doubts below also apply to the files of a sound member.
findings=$(contents "$new/member/salvage-report.json")
case $findings in
  '') refuse nothing ;;
  *'"severity":"loss"'*) refuse "a loss" ;;
esac
doubt='"severity":"doubt","code":"'
while case $findings in *"$doubt"*) true ;; *) false ;; esac do
  findings=${findings#*"$doubt"}
  code=${findings%%\"*}
  case $code in
    unverified-data | other-members | uncommitted-entries) ;;
    # A power failure leaves a torn write, and a repair leaves the replaced database. The member would start with those
    # anyway, so a refusal would only keep its revision low.
    wal-end | database-damaged) etcdutl check --data-dir "$old" > /dev/null || refuse "$code" ;;
    *) refuse "$code" ;;
  esac
done

# The archive refuses the copy's new cluster ID unless it has this record, which older releases do not write.
if [ -e "$old/member/backup-archive.json" ] || [ -e "$old/member/backup.json" ]; then
  [ -e "$new/member/backup.json" ] || { echo "a copy by this image could not continue the backup"; exit 1; }
fi

# The member needs space for two more WAL segments. A shell can find that out only by writing.
: > "$new.reserve"
megabytes=0
while [ $((megabytes += 1)) -le 128 ]; do
  printf %1000000s '' >> "$new.reserve" 2> /dev/null || { echo "the copy leaves too little free space"; exit 1; }
done
: > "$new.reserve"

trap - EXIT
: > "$new.accepted"
