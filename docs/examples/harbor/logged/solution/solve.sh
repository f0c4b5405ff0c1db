#!/bin/bash
echo $((6 * 7)) >/tmp/answer.txt
