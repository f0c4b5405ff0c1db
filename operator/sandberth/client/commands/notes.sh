# The notes say how far a resumable command is. They are one line in a file of its keeper (store.sh), and only grow:
#
#   TOKEN                               The shell has prepared for the command.
#   started LISTENER SENDERS STORERS    It runs the command, with these five helpers. Or else:
#   withdrawn                           A follower has forbidden that. If both claims are noted, the first one counts.
#   full                                A storer has given up.
#   ended                               The command is over.

# Sets $sb_claim, and $sb_notes to the rest. Fails if the keeper is gone, even if another process has its ID by now.
sb_read_notes() {
  sb_owner= sb_claim= sb_notes=
  [ -n "$sb_keeper" ] && [ -f /proc/$sb_keeper/fd/5 ] || return
  read -r sb_owner sb_claim sb_notes </proc/$sb_keeper/fd/5
  [ "$sb_owner" = $sb_token ]
}

sb_note() {
  sb_read_notes && printf ' %s' "$*" >>/proc/$sb_keeper/fd/5
}

sb_is_noted() {
  sb_read_notes && case $sb_notes in *$1*) ;; *) false ;; esac
}

sb_remove_stored_output() {
  sb_read_notes && kill -s KILL $sb_keeper
}
