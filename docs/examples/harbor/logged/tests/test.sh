#!/bin/bash
exec > >(tee /logs/verifier/test.log) 2>&1
if [ "$(cat /tmp/answer.txt)" = 42 ]; then reward=1; else reward=0; fi
echo "reward: $reward"
echo $reward >/logs/verifier/reward.txt
