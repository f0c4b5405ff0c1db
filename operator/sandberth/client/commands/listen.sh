# Continues reuse.sh with the listener, which reads the connection while a command runs. frames.py describes what it
# gets. To a shell, a broken connection looks like the end of input, so only a frame can end the command's input.

# With streamed input, this leaves the reading end of the command's pipe open as 3.
sb_start_listener() {
  trap '' $sb_signals PIPE
  sb_sink=/dev/null
  [ "$sb_stdin" != frames ] || { sb_open_pipe || exit; sb_sink=/proc/self/fd/3; }
  # A background job gets /dev/null as its input, so the connection is passed to it as 3. Redirecting the call itself
  # would leave the listener a hidden copy of stdout, and the client would never see the end of a killed wrapper.
  exec 5>$sb_sink 3<&0
  sb_spawn 3 5 sb_listen
  sb_listener=$!
  exec 3<&-
  [ "$sb_stdin" != frames ] || exec 3</proc/self/fd/5
  exec 5>&-
  if [ "$sb_stdin" = frames ]; then
    (exec >/dev/null 2>&1 3<&- 4>&- 7>&- 8>&- 9>&-; sb_send_pulses) &
    sb_pulse=$!
  fi
  trap : $sb_signals
  trap - PIPE
}

# Succeeds when the client has read the end report, and fails when the connection is lost.
sb_listen() {
  while read -r sb_key sb_kind sb_value && [ "$sb_key" = "$sb_frame_key" ]; do
    # shellcheck disable=SC2059 # The client encodes the input as a format, which can hold any byte.
    case $sb_kind in
      text) printf "$sb_value" ;;
      # dd also fails if the command has closed its input. Only a killed dd may have left a part of the frame unread.
      bytes) dd bs=$sb_value count=1 iflag=fullblock || [ $? != 137 ] || break ;;
      end) exec >/dev/null ;;
      done) sb_remove_stored_output; exit 0 ;;
      *) break ;;
    esac
  done
  [ -z "$sb_senders" ] || kill -s KILL $sb_senders
  sb_awaits_input && sb_kill_before_its_input_ends
  exit 1
}

# Succeeds if the input has not ended, and the command may still be running. That is so while the wrapper holds the
# pipe, which it closes when the command is over, and also if the wrapper itself was killed.
sb_awaits_input() {
  [ -p /proc/self/fd/1 ] || return
  # If the connection is lost at once, the wrapper still holds the pipe as 5. It opens 3 before it closes 5.
  [ /proc/$$/fd/5 -ef /proc/self/fd/1 ] || [ /proc/$$/fd/3 -ef /proc/self/fd/1 ] || [ ! -e /proc/$$/fd/0 ]
}

# Holds the pipe open for as long as a process cannot be killed.
sb_kill_before_its_input_ends() {
  sb_find_own_pid
  while sb_kill $$ $((sb_mark * 1024)) "" $sb_own_pid; [ $? = $sb_denied ]; do sleep 5; done
}

# The API server answers no ping while input waits to be read, so the client needs another sign of life.
sb_send_pulses() {
  sb_streams=6 sb_stops=
  trap sb_stops=yes ALRM
  while :; do
    sleep $sb_pulse_seconds 6>&- &
    # A code above 128 means that a signal has interrupted the wait. Any other failure means that sleep does not work.
    [ -n "$sb_stops" ] || wait $! || [ $? -gt 128 ] || break
    [ -z "$sb_stops" ] || break
    [ -e /proc/$$/fd/0 ] || break # The wrapper was killed, and this process would keep its stream open.
    sb_report pulse
  done
  kill -s KILL $!
  wait
}

sb_stop_pulse() {
  kill -s ALRM $sb_pulse
  wait $sb_pulse
}
