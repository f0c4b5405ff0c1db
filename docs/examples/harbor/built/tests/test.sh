#!/bin/bash
if [ "$(cat /app/answer.txt)" = 3 ]; then reward=1; else reward=0; fi
echo "reward: $reward"
echo $reward >/logs/verifier/reward.txt
