module dkc.invalid/benchmark

go 1.19

require dkc.invalid/dkc v0.0.0

replace dkc.invalid/dkc => ../../../tools/clients/go
