-- The ledger of `chsim verify --against --database own`, written by commit c567d96. Do not regenerate it.
-- Its rows during a run against the model, with the objects that it lists.
CREATE DATABASE _chsim_verify_own;
CREATE TABLE _chsim_verify_own.claims_v1_7e918242c10b444a
(number UInt64, at UInt32, kind String, name String, parent String, mark String) ENGINE = Log;
INSERT INTO _chsim_verify_own.claims_v1_7e918242c10b444a VALUES
(1, 1798750316, 'OWNER', 'vm 27230 740.08', '', ''),
(2, 1798750316, 'DATABASE', 'own', '', ''),
(3, 1798750317, 'TABLE', '_chsim_verify_claims_v1_7e918242c10b444a', 'own', ''),
(4, 1798750317, 'TABLE', '_chsim_verify_claims_v1_7e918242c10b444a', 'own', '2f6b05d4-dbc1-4bc1-b133-0afc5a5b9cab'),
(5, 1798750317, 'TABLE', '_chsim_verify_claims_v1_7e918242c10b444a', 'own', 'released'),
(6, 1798750318, 'TABLE', 'events', 'own', ''),
(7, 1798750318, 'TABLE', 'events', 'own', '2aafa838-e22a-4930-97af-6542cd525da5');
CREATE DATABASE own;
CREATE TABLE own.events UUID '2aafa838-e22a-4930-97af-6542cd525da5' (id UInt64, name String) ENGINE = MergeTree ORDER BY id;
INSERT INTO own.events VALUES (1, 'a');
