#!/bin/sh
# One job: encodes the file that the message names, part by part.
set -eu
video=$(cat)
parts=8

case $video in
*/*) exec waybill job fail "$video is not in this folder" ;;
*.mov) ;;
*) exec waybill job fail "$video is no video" ;; # No retry would help.
esac
[ -e "$video" ] || exec waybill job snooze 2s # The upload is not complete. This costs no attempt.

part=${WAYBILL_CHECKPOINT:-0} # An earlier attempt has come this far.
while [ "$part" -lt $parts ]; do
    part=$((part + 1))
    sleep 0.3 && echo "part $part, attempt $WAYBILL_ATTEMPT" >"$video.$part" # Your ffmpeg goes here.
    waybill job checkpoint $part
    waybill job progress $part/$parts "encoding $video"
done

cat "./$video".? >"${video%.mov}.mp4"
echo "${video%.mov}.mp4" # Standard output is the result.
