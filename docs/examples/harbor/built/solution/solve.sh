#!/bin/bash
wc -l </app/words.txt >/app/answer.txt
