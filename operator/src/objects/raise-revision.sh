# shellcheck shell=sh
# Copies a stopped member's data to a new directory with a raised revision. It can be repeated, and changes no old file.
# The member image has a shell, but no other utilities.
#
#   sh -c SCRIPT raise OLD NEW SALVAGE-FLAG...
set -eu
old=$1 new=$2
shift 2

contents() { while IFS= read -r line || [ -n "$line" ]; do printf %s "$line"; done < "$1"; }
refuse() { echo "the copy in $new is not used, because etcdutl salvage reports $1"; exit 1; }

# The directory appears complete or not at all. Status 2 means that the report has findings.
[ -d "$new/member" ] || etcdutl salvage "$old" --data-dir "$new" "$@" > /dev/null || [ $? = 2 ]

# Only a person may accept damaged data. The doubts below also apply to the files of a sound member.
findings=$(contents "$new/member/salvage-report.json")
case $findings in *'"severity":"loss"'*) refuse "a loss" ;; esac
doubt='"severity":"doubt","code":"'
while case $findings in *"$doubt"*) true ;; *) false ;; esac do
  findings=${findings#*"$doubt"}
  code=${findings%%\"*}
  case $code in
    unverified-data | other-members | uncommitted-entries) ;;
    *) refuse "$code" ;;
  esac
done

# The copy has a new cluster ID. An origin lets it begin a timeline in the old cluster's archive, as a restored cluster does.
# The parent is unknown, so it is timeline 0, which never exists. With index 0, the member would not recognize its new timeline.
if [ -e "$old/member/backup-archive.json" ]; then
  archive=$(contents "$old/member/backup-archive.json")
  printf '%s,"line":0,"index":1,"revision":0}\n' "${archive%\}*}" > "$new/member/backup.json"
fi
