module dkc.invalid/dkc

go 1.19
